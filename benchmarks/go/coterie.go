package main

import (
	"bytes"
	"encoding/json"
	"io"
	"log"
	"net/http"
)

// coterieWorker uses the HTTP API with the standard library, over one connection.
type coterieWorker struct {
	client     http.Client
	base, lock string
	held       fields
}

// fields has the fields of all requests and responses that a worker needs.
type fields struct {
	TTL     string `json:"ttl,omitempty"`
	Session string `json:"session,omitempty"`
	Token   uint64 `json:"token,omitempty"`
}

func connectCoterie(address string) func(string) worker {
	return func(name string) worker {
		w := &coterieWorker{base: "http://" + address + "/v1", lock: "/locks/" + name}
		w.client.Transport = &http.Transport{}
		w.held.Session = w.call("POST", "/sessions", fields{TTL: "10m"}).Session
		return w
	}
}

func (w *coterieWorker) begin() {
	w.held.Token = w.call("POST", w.lock+"/acquire", fields{Session: w.held.Session}).Token
}

func (w *coterieWorker) finish() { w.call("POST", w.lock+"/release", w.held) }
func (w *coterieWorker) close()  { w.call("DELETE", "/sessions/"+w.held.Session, fields{}) }

func (w *coterieWorker) call(method, path string, body fields) (result fields) {
	request := must(http.NewRequest(method, w.base+path, bytes.NewReader(must(json.Marshal(body)))))
	request.Header.Set("Content-Type", "application/json")
	response := must(w.client.Do(request))
	defer response.Body.Close()
	data := must(io.ReadAll(response.Body))
	if response.StatusCode >= 300 {
		log.Fatalf("%s %s: %s %s", method, path, response.Status, data)
	}
	if len(data) > 0 {
		check(json.Unmarshal(data, &result))
	}
	return result
}
