//go:build go1.26

package coterie

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The conformance suite has the cases that all clients share.
func TestCredentialsOfTheEnvironmentAreMaskedBeforeTheCut(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(file, []byte("\ufeffthe-old-secret, the-new-secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("COTERIE_SECRET_FILE", file)
	t.Setenv("COTERIE_ACCESS_TOKEN", "an-unusual-token")
	start := strings.Repeat("x", 990)
	got := offlineClient(t).describe(failure{message: start + "the-old-secret an-unusual-token"}).Message
	if got != start+"*** ***" {
		t.Errorf("got %q", got)
	}
}

// With quadratic time, this would take hours.
func TestMaskingNeedsLinearTime(t *testing.T) {
	c := offlineClient(t)
	for _, part := range []string{"eyJ", "eyJa.", "-ct_", "://a:", ":", "?password="} {
		c.masked("://" + strings.Repeat(part, 100_000))
	}
}
