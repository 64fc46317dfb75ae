package load

import (
	"bytes"
	"encoding/json"
	"io"
	"log"
	"net/http"
)

// HTTP is one connection to a JSON API, with the standard library.
type HTTP struct {
	address string
	client  http.Client
}

// NewHTTP returns a connection to host:port, which is opened by its first request.
func NewHTTP(address string) *HTTP {
	return &HTTP{address, http.Client{Transport: &http.Transport{}}}
}

// Call sends a request, with an idempotency key unless that is empty, and decodes the response into result.
func (h *HTTP) Call(method, path, key string, body, result any) {
	content := Must(json.Marshal(body))
	if string(content) == "null" {
		content = nil
	}
	request := Must(http.NewRequest(method, "http://"+h.address+path, bytes.NewReader(content)))
	request.Header.Set("Content-Type", "application/json")
	if key != "" {
		request.Header.Set("Idempotency-Key", key)
	}
	response := Must(h.client.Do(request))
	defer response.Body.Close()
	data := Must(io.ReadAll(response.Body))
	if response.StatusCode >= 300 {
		log.Fatalf("%s %s: %s %s", method, path, response.Status, data)
	}
	if len(data) > 0 {
		Check(json.Unmarshal(data, result))
	}
}
