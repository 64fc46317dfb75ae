// A TCP proxy on the loopback interface that delays both directions: delay ONE_WAY FROM:TO...
//
// For example, `delay 0.5ms 7001:7002` adds 1 ms to a round trip from port 7001 to port 7002.
package main

import (
	"bytes"
	"net"
	"os"
	"strings"
	"time"

	"coterie/benchmarks/load"

	"golang.org/x/sys/unix"
)

type chunk struct {
	due  time.Time
	data []byte
}

func read(from net.Conn, chunks chan<- chunk, delay time.Duration) {
	defer close(chunks)
	buffer := make([]byte, 1<<16)
	for {
		count, err := from.Read(buffer)
		if err != nil {
			return
		}
		chunks <- chunk{time.Now().Add(delay), bytes.Clone(buffer[:count])}
	}
}

func forward(from, to net.Conn, delay time.Duration) {
	defer to.Close()
	chunks := make(chan chunk, 1<<14)
	go read(from, chunks, delay)
	// time.Sleep rounds up to a millisecond in an idle program; a timer of the kernel does not.
	descriptor := load.Must(unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK))
	timer := os.NewFile(uintptr(descriptor), "timer")
	defer timer.Close()
	for next := range chunks {
		if left := time.Until(next.due); left > 0 {
			setting := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(left))}
			load.Check(unix.TimerfdSettime(descriptor, 0, &setting, nil))
			load.Must(timer.Read(make([]byte, 8)))
		}
		to.Write(next.data) // After an error, the other direction closes the connection.
	}
}

func serve(from, to string, delay time.Duration) {
	listener := load.Must(net.Listen("tcp", "127.0.0.1:"+from))
	for {
		client := load.Must(listener.Accept())
		server, err := net.Dial("tcp", "127.0.0.1:"+to)
		if err != nil {
			client.Close()
			continue
		}
		go forward(client, server, delay)
		go forward(server, client, delay)
	}
}

func main() {
	delay := load.Must(time.ParseDuration(os.Args[1]))
	for _, ports := range os.Args[2:] {
		from, to, _ := strings.Cut(ports, ":")
		go serve(from, to, delay)
	}
	select {}
}
