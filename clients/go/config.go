package coterie

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"
)

// Config configures a [Client]. The zero value uses the environment variables named here.
type Config struct {
	// Endpoints are nodes of one cluster, as "host:port" or as URLs. The default is
	// COTERIE_ENDPOINTS, separated by commas, or else the three nodes of "coterie dev". They are
	// tried in a random order, unless COTERIE_NO_SHUFFLE is set. Each address of a name is an endpoint.
	Endpoints []string
	// Token returns the access token. It is called for each request, so the token can be replaced.
	// The default is COTERIE_ACCESS_TOKEN, or else the file named by COTERIE_ACCESS_TOKEN_FILE.
	// If a token from this function or that file expires, or the function begins to fail,
	// services and watches wait for a new one.
	Token func() (string, error)
	// TLS makes "host:port" mean HTTPS. The default uses the files named by COTERIE_CA, COTERIE_CERT
	// and COTERIE_CERT_KEY, unless Endpoints has a URL with "http://".
	TLS *tls.Config
	// Timeout limits a call with all its retries, without its wait. The default is 10 seconds.
	Timeout time.Duration
	// TTL is that of the client's own session. The default is 10 seconds.
	TTL time.Duration
	// Name is shown with the sessions of the client. The default is "program@host:pid".
	Name string
	// Logger gets outages, losses and failed attempts. The default is [slog.Default].
	Logger *slog.Logger
}

// withDefaults returns a complete configuration, whose endpoints are base URLs.
func (c Config) withDefaults() (_ Config, err error) {
	if c.Timeout < 0 || c.TTL < 0 {
		return c, errors.New("negative Timeout or TTL")
	}
	c.Timeout = cmp.Or(c.Timeout, 10*time.Second)
	c.TTL = cmp.Or(c.TTL, 10*time.Second)
	c.Name = cmp.Or(c.Name, processName())
	c.Logger = cmp.Or(c.Logger, slog.Default())
	if c.Token == nil {
		c.Token = tokenFromEnvironment
	}
	endpoints := strings.Join(c.Endpoints, ",")
	if c.TLS == nil && !strings.Contains(endpoints, "http://") {
		if c.TLS, err = tlsFromEnvironment(); err != nil {
			return c, err
		}
	}
	endpoints = cmp.Or(endpoints, os.Getenv("COTERIE_ENDPOINTS"),
		"127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103")
	c.Endpoints, err = parseEndpoints(endpoints, c.TLS != nil)
	return c, err
}

func parseEndpoints(text string, isSecure bool) ([]string, error) {
	scheme := "http://"
	if isSecure {
		scheme = "https://"
	}
	var urls []string
	for word := range strings.FieldsSeq(strings.ReplaceAll(text, ",", " ")) {
		base := strings.TrimRight(word, "/")
		if !strings.Contains(base, "://") {
			base = scheme + base
		}
		u, err := url.Parse(base)
		switch {
		case err != nil, u.Hostname() == "", base != u.Scheme+"://"+u.Host,
			u.Scheme != "https" && (u.Scheme != "http" || u.Port() == ""):
			return nil, fmt.Errorf("invalid endpoint %q; expected host:port such as 127.0.0.1:7101", word)
		case isSecure && u.Scheme == "http":
			return nil, fmt.Errorf("endpoint %q is not encrypted, but TLS is set; use https://", word)
		case !slices.Contains(urls, base):
			urls = append(urls, base)
		}
	}
	if len(urls) == 0 {
		return nil, errors.New("no endpoints; expected host:port such as 127.0.0.1:7101")
	}
	return urls, nil
}

// shuffled returns the order in which a client tries its endpoints.
func shuffled(urls []string) []string {
	urls = slices.Clone(urls)
	if os.Getenv("COTERIE_NO_SHUFFLE") == "" {
		rand.Shuffle(len(urls), func(i, j int) { urls[i], urls[j] = urls[j], urls[i] })
	}
	return urls
}

// tokenFile returns the path of the default token, or "" if that is not in a file.
func tokenFile() string {
	if os.Getenv("COTERIE_ACCESS_TOKEN") != "" {
		return ""
	}
	return os.Getenv("COTERIE_ACCESS_TOKEN_FILE")
}

func tokenFromEnvironment() (string, error) {
	file := tokenFile()
	if file == "" {
		return os.Getenv("COTERIE_ACCESS_TOKEN"), nil
	}
	content, err := readWithoutMark(file)
	if err == nil && !utf8.Valid(content) {
		return "", fmt.Errorf("%s is not UTF-8 text; save it as UTF-8", file)
	}
	return string(content), err
}

// readWithoutMark reads a text file without the byte-order mark that some editors write.
func readWithoutMark(file string) ([]byte, error) {
	content, err := os.ReadFile(file)
	return bytes.TrimPrefix(content, []byte("\ufeff")), err
}

// loadKeyPair is [tls.LoadX509KeyPair] for files that may have a byte-order mark.
func loadKeyPair(certFile, keyFile string) (tls.Certificate, error) {
	cert, certErr := readWithoutMark(certFile)
	key, keyErr := readWithoutMark(keyFile)
	if err := cmp.Or(certErr, keyErr); err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(cert, key)
}

func tlsFromEnvironment() (*tls.Config, error) {
	ca, cert := os.Getenv("COTERIE_CA"), os.Getenv("COTERIE_CERT")
	if ca == "" && cert == "" {
		return nil, nil
	}
	config := &tls.Config{}
	if ca != "" {
		pem, err := readWithoutMark(ca)
		if err != nil {
			return nil, fmt.Errorf("COTERIE_CA: %w", err)
		}
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("COTERIE_CA: no certificate in %s; expected PEM", ca)
		}
	}
	if cert != "" {
		pair, err := loadKeyPair(cert, cmp.Or(os.Getenv("COTERIE_CERT_KEY"), cert))
		if err != nil {
			return nil, fmt.Errorf("COTERIE_CERT: %w", err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

// processName is unique for the process, unlike a [Config.Name] that the program has chosen.
var processName = sync.OnceValue(func() string {
	program, _ := os.Executable()
	host, _ := os.Hostname()
	return fmt.Sprintf("%.30s@%.64s:%d", filepath.Base(program), host, os.Getpid())
})

// workerName also differs from that of the previous process. In a container, each start has the same
// small process id.
var workerName = sync.OnceValue(func() string {
	if os.Getpid() >= 1000 {
		return processName()
	}
	return fmt.Sprintf("%s#%06x", processName(), time.Now().UnixMicro()&0xffffff)
})
