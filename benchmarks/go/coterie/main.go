// The load generator for Coterie.
package main

import (
	"fmt"
	"math/rand/v2"

	"coterie/benchmarks/load"
)

// fields has the fields of all requests and responses that a worker needs.
type fields struct {
	TTL     string `json:"ttl,omitempty"`
	Wait    string `json:"wait,omitempty"`
	Session string `json:"session,omitempty"`
	ID      string `json:"id,omitempty"`
	Token   uint64 `json:"token,omitempty"`
	Detail  string `json:"detail,omitempty"`
}

// A caller runs an operation. The idempotency key may be empty, and the body nil.
type caller func(method, path, key string, body *fields) fields

// newSlot returns a function for the keys of one worker, which has one call in progress at a time.
func newSlot() func() string {
	name, number := fmt.Sprintf("~%016x%016x", rand.Uint64(), rand.Uint64()), 0
	return func() string {
		if load.Plan.SameNames {
			return ""
		}
		number++
		return fmt.Sprintf("%s:%d", name, number)
	}
}

func newWorker(call caller, name string) load.Worker {
	newKey := newSlot()
	opened := call("POST", "/v1/sessions", "", &fields{TTL: "10m"})
	session, path := opened.Session, "/v1/sessions/"+opened.ID
	var lock string
	var token uint64
	acquire := func() {
		lock = "/v1/locks/" + load.LockName(name)
		token = call("POST", lock+"/acquire", newKey(), &fields{Session: session, Wait: "30s"}).Token
	}
	worker := load.Worker{Close: func() { call("POST", path+"/close", "", &fields{Session: session}) }}
	switch load.Plan.Work {
	case "keepalive":
		worker.Begin = func() { call("POST", path+"/keepalive", "", &fields{Session: session}) }
	case "read":
		acquire()
		worker.Begin = func() { call("GET", lock, "", nil) }
	default:
		worker.Begin = acquire
		worker.Finish = func() {
			call("POST", lock+"/release", newKey(), &fields{Session: session, Token: token})
		}
	}
	return worker
}

// Each worker has its own connection.
func connectHTTP(address string) load.Client {
	return func(name string) load.Worker {
		connection := load.NewHTTP(address)
		return newWorker(func(method, path, key string, body *fields) (result fields) {
			connection.Call(method, path, key, body, &result)
			return result
		}, name)
	}
}

// The workers share one channel.
func connectChannel(address string) load.Client {
	shared := openChannel(address)
	return func(name string) load.Worker { return newWorker(shared.call, name) }
}

func main() {
	load.Run(map[string]func(string) load.Client{
		"coterie-channel": connectChannel,
		"coterie-http":    connectHTTP,
	})
}
