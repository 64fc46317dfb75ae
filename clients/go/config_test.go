package coterie

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestEndpoints(t *testing.T) {
	t.Setenv("COTERIE_ENDPOINTS", "a:1, b:2 a:1")
	for _, test := range []struct {
		config Config
		want   string // the URLs, or the start of the error
	}{
		{Config{}, "http://a:1 http://b:2"},
		{Config{TLS: &tls.Config{}}, "https://a:1 https://b:2"},
		{Config{Endpoints: []string{"https://lb/", "[::1]:3"}}, "https://lb http://[::1]:3"},
		{Config{Endpoints: []string{"a"}}, "invalid endpoint"},
		{Config{Endpoints: []string{"http://a:1/v1"}}, "invalid endpoint"},
		{Config{Endpoints: []string{"ws://a:1"}}, "invalid endpoint"},
		{Config{Endpoints: []string{"http://a:1"}, TLS: &tls.Config{}}, `endpoint "http://a:1" is not encrypted`},
	} {
		config, err := test.config.withDefaults()
		if err != nil && !strings.HasPrefix(err.Error(), test.want) ||
			err == nil && strings.Join(config.Endpoints, " ") != test.want {
			t.Errorf("%q: got %q, %v; want %s", test.config.Endpoints, config.Endpoints, err, test.want)
		}
	}
}

func TestTheVariablesForTLSDoNotApplyToHTTPEndpoints(t *testing.T) {
	t.Setenv("COTERIE_CA", filepath.Join(t.TempDir(), "missing"))
	if _, err := (Config{Endpoints: []string{"http://a:1"}}).withDefaults(); err != nil {
		t.Error(err)
	}
	if _, err := (Config{Endpoints: []string{"a:1"}}).withDefaults(); err == nil {
		t.Error("COTERIE_CA was not read")
	}
}

func TestTheTokenFileCanBeReplaced(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	t.Setenv("COTERIE_ACCESS_TOKEN", "")
	t.Setenv("COTERIE_ACCESS_TOKEN_FILE", file)
	c, err := New(Config{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, token := range []string{"ct_1", "ct_2"} {
		os.WriteFile(file, []byte(token+"\n"), 0o600)
		var m message
		if problem := c.transport.authorize(&m); problem != nil || m.authorization != "Bearer "+token {
			t.Errorf("got %q, %v", m.authorization, problem)
		}
	}
}

func TestTokenFileIsUTF8WithOrWithoutAMark(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	t.Setenv("COTERIE_ACCESS_TOKEN", "")
	t.Setenv("COTERIE_ACCESS_TOKEN_FILE", file)
	os.WriteFile(file, []byte("\ufeffct_x"), 0o600)
	if token, err := tokenFromEnvironment(); token != "ct_x" || err != nil {
		t.Errorf("got %q, %v", token, err)
	}
	os.WriteFile(file, []byte("\xff\xfec\x00"), 0o600)
	if _, err := tokenFromEnvironment(); err == nil || !strings.Contains(err.Error(), "is not UTF-8 text") {
		t.Errorf("got %v", err)
	}
}

func TestCertificatesFromTheEnvironment(t *testing.T) {
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
	server.StartTLS()
	defer server.Close()
	pair := server.TLS.Certificates[0]
	key, _ := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	for name, block := range map[string]*pem.Block{
		"COTERIE_CA":       {Type: "CERTIFICATE", Bytes: pair.Certificate[0]},
		"COTERIE_CERT":     {Type: "CERTIFICATE", Bytes: pair.Certificate[0]},
		"COTERIE_CERT_KEY": {Type: "PRIVATE KEY", Bytes: key},
	} {
		t.Setenv(name, filepath.Join(t.TempDir(), name))
		// Some editors write a byte-order mark.
		os.WriteFile(os.Getenv(name), append([]byte("\ufeff"), pem.EncodeToMemory(block)...), 0o600)
	}
	c, err := New(Config{Endpoints: []string{server.Listener.Addr().String()}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	response, problem := c.transport.open(t.Context(), endpoint{url: c.config.Endpoints[0]}, message{method: "GET", path: "/"})
	if problem != nil {
		t.Fatal(problem)
	}
	response.Body.Close()
}
