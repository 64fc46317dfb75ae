// The load generator for clients in Go. It behaves like ../load.py, which describes its input and output.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"os"
	"slices"
	"sync"
	"time"
)

type plan struct {
	Client   string  `json:"client"`
	Ports    []int   `json:"ports"`
	InFlight int     `json:"in_flight"`
	Seconds  float64 `json:"seconds"`
	WarmupS  float64 `json:"warmup_s"`
}

// A worker repeats a cycle of two steps, such as acquiring and releasing its own lock.
// Any error ends the program.
type worker interface {
	begin()
	finish()
	close()
}

// Each function connects to a node, and returns a function that creates a worker.
var clients = map[string]func(address string) func(name string) worker{
	"beanstalk":    connectBeanstalk,
	"coterie-http": connectCoterie,
	"etcd":         connectEtcd,
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func seconds(value float64) time.Duration {
	return time.Duration(value * float64(time.Second))
}

// cycle runs until end, and returns the latency of each first step since start.
func cycle(w worker, start, end time.Time) (latencies []time.Duration) {
	for began := time.Now(); began.Before(end); began = time.Now() {
		w.begin()
		if began.After(start) {
			latencies = append(latencies, time.Since(began))
		}
		w.finish()
	}
	return latencies
}

func main() {
	var p plan
	check(json.Unmarshal([]byte(os.Args[1]), &p))
	var nodes []func(string) worker
	for _, port := range p.Ports {
		nodes = append(nodes, clients[p.Client](fmt.Sprintf("127.0.0.1:%d", port)))
	}
	workers := make([]worker, p.InFlight)
	var group sync.WaitGroup
	for i := range workers {
		group.Go(func() { workers[i] = nodes[i%len(nodes)](fmt.Sprintf("bench-%d", i)) })
	}
	group.Wait()

	start := time.Now().Add(seconds(p.WarmupS))
	latencies := make([][]time.Duration, len(workers))
	for i, w := range workers {
		group.Go(func() { latencies[i] = cycle(w, start, start.Add(seconds(p.Seconds))) })
	}
	time.Sleep(time.Until(start))
	fmt.Println("started")
	group.Wait()
	fmt.Println("ended")

	for _, w := range workers {
		group.Go(w.close)
	}
	group.Wait()
	check(json.NewEncoder(os.Stdout).Encode(slices.Concat(latencies...)))
}
