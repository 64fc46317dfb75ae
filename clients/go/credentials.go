package coterie

import (
	"os"
	"regexp"
	"slices"
	"strings"
)

const (
	mask = "***"
	// A shorter credential, such as the last line of a key, would also mask ordinary words.
	credentialLengthMin = 8
)

// credentialForms match credentials. Their groups stay, before and after the mask. A pattern is slow, so
// it is used only if a message contains its text.
var credentialForms = []struct {
	text    string
	pattern *regexp.Regexp
}{
	{"ct_", regexp.MustCompile(`\bct_[\w.-]{1,200}_[0-9a-f]{32,}`)},
	{"eyJ", regexp.MustCompile(`eyJ[\w-]+\.[\w-]+\.[\w-]+`)},
	// A password can contain "@", so it ends at the last one before the path.
	{"://", regexp.MustCompile(`(://[^\s:/"]*:)[^\s/"]+(@)`)},
	{"password=", regexp.MustCompile(`([?&]password=)[^\s&"']+`)},
}

// masked replaces the credentials in the text of an error, which every reader of its job or task can see:
// those of this process, and all that looks like an access token, a JWT or the password of a URL.
func (c *Client) masked(text string) string {
	if text == "" {
		return ""
	}
	for _, credential := range c.credentials() {
		text = strings.ReplaceAll(text, credential, mask)
	}
	for _, form := range credentialForms {
		if strings.Contains(text, form.text) {
			text = form.pattern.ReplaceAllString(text, "${1}"+mask+"${2}")
		}
	}
	return text
}

// credentials returns the client's token, and the tokens, the secrets and the lines of the key in the
// environment. The longest comes first, because one can be a part of another.
func (c *Client) credentials() (found []string) {
	token, _ := c.config.Token()
	texts := []string{token, os.Getenv("COTERIE_ACCESS_TOKEN"), os.Getenv("COTERIE_SECRET")}
	for _, name := range []string{"COTERIE_ACCESS_TOKEN_FILE", "COTERIE_SECRET_FILE", "COTERIE_CERT_KEY", "COTERIE_CERT"} {
		// The read of a named pipe could wait forever.
		if info, err := os.Stat(os.Getenv(name)); err == nil && info.Mode().IsRegular() {
			content, _ := readWithoutMark(os.Getenv(name))
			texts = append(texts, string(content))
		}
	}
	for part := range strings.FieldsFuncSeq(strings.Join(texts, "\n"), func(r rune) bool { return r == ',' || r == '\n' }) {
		if part = strings.TrimSpace(part); len(part) >= credentialLengthMin {
			found = append(found, part)
		}
	}
	slices.SortFunc(found, func(a, b string) int { return len(b) - len(a) })
	return found
}
