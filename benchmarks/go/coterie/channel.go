package main

import (
	"encoding/json"
	"log"
	"runtime"
	"sync"
	"sync/atomic"

	"coterie/benchmarks/load"

	"github.com/gorilla/websocket"
)

// As in the SDK, so that client and node work at the same time.
const operationsPerMessage = 32

// A channel is a client of docs/pages/reference/channel.md, with JSON messages.
type channel struct {
	socket  *websocket.Conn
	lastID  atomic.Int64
	ready   chan []any
	waiting sync.Map // By id, a chan fields.
}

func openChannel(address string) *channel {
	dialer := websocket.Dialer{ReadBufferSize: 1 << 16, WriteBufferSize: 1 << 16}
	socket, _, err := dialer.Dial("ws://"+address+"/v1/channel", nil)
	load.Check(err)
	c := &channel{socket: socket, ready: make(chan []any, load.Plan.InFlight)}
	go c.send()
	go c.receive()
	return c
}

func (c *channel) call(name, key string, body fields) fields {
	id, response := c.lastID.Add(1), make(chan fields, 1)
	operation := []any{id, name, body}
	if key != "" {
		operation = append(operation, key)
	}
	c.waiting.Store(id, response)
	c.ready <- operation
	return <-response
}

func (c *channel) send() {
	for first := range c.ready {
		// Like etcd's gRPC client, let the other workers add their requests before a small write.
		runtime.Gosched()
		message := [][]any{first}
		for len(message) < operationsPerMessage && len(c.ready) > 0 {
			message = append(message, <-c.ready)
		}
		load.Check(c.socket.WriteJSON(message))
	}
}

func (c *channel) receive() {
	for {
		_, message, err := c.socket.NextReader()
		load.Check(err)
		items := json.NewDecoder(message)
		load.Must(items.Token()) // The opening bracket.
		for items.More() {
			var id int64
			var status any
			var body fields
			load.Check(items.Decode(&[3]any{&id, &status, &body}))
			if id == 0 {
				continue // A push.
			}
			if status.(float64) >= 300 {
				log.Fatalf("%v %s", status, body.Detail)
			}
			response, _ := c.waiting.LoadAndDelete(id)
			response.(chan fields) <- body
		}
	}
}
