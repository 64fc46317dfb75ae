// Package load runs the workers of a load generator. It behaves like ../../load.py, which describes
// its input and output.
package load

import (
	"encoding/json"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"slices"
	"sync"
	"time"
)

// A channel of Coterie takes 512 operations at most, so clients stay well below that.
const workersPerClient = 256

// Plan is the measurement of this process.
var Plan struct {
	Client     string  `json:"client"`
	Work       string  `json:"work"`
	Ports      []int   `json:"ports"`
	InFlight   int     `json:"in_flight"`
	OwnClients bool    `json:"own_clients"`
	PauseS     float64 `json:"pause_s"`
	SameNames  bool    `json:"same_names"`
	PatienceS  float64 `json:"patience_s"`
	Seconds    float64 `json:"seconds"`
	WarmupS    float64 `json:"warmup_s"`
}

// A Worker repeats a cycle, such as acquiring and releasing a lock. Any error ends the program.
type Worker struct {
	Begin  func() // Its latency is measured.
	Finish func() // nil if the cycle has only one request.
	Close  func()
}

// A Client creates workers for one node. Each worker has a unique name.
type Client func(name string) Worker

// Must returns the value, or ends the program.
func Must[T any](value T, err error) T {
	Check(err)
	return value
}

// Check ends the program if there is an error.
func Check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// LockName returns the name of the lock for the next cycle of a worker.
func LockName(worker string) string {
	switch {
	case Plan.Work == "contended":
		return "contended"
	case Plan.SameNames:
		return worker
	}
	return fmt.Sprintf("order-%016x", rand.Uint64())
}

func seconds(value float64) time.Duration {
	return time.Duration(value * float64(time.Second))
}

// cycle runs until end, and returns the latencies of the cycles that finished between start and end.
func cycle(w Worker, start, end time.Time) (latencies []time.Duration) {
	for {
		time.Sleep(seconds(rand.ExpFloat64() * Plan.PauseS))
		began := time.Now()
		w.Begin()
		latency := time.Since(began)
		if w.Finish != nil {
			w.Finish()
		}
		if now := time.Now(); now.After(end) {
			return latencies
		} else if now.After(start) {
			latencies = append(latencies, latency)
		}
	}
}

// ReadPlan reads Plan from the command line.
func ReadPlan() {
	Check(json.Unmarshal([]byte(os.Args[1]), &Plan))
	// The client shares the processors with the nodes, so it should use little of them.
	debug.SetGCPercent(800)
}

// Addresses returns those of the nodes in the plan.
func Addresses() (addresses []string) {
	for _, port := range Plan.Ports {
		addresses = append(addresses, fmt.Sprintf("127.0.0.1:%d", port))
	}
	return addresses
}

// Run connects, warms up, measures, and prints the result.
func Run(connect map[string]func(address string) Client) {
	var clients []Client
	perClient := workersPerClient
	if Plan.OwnClients {
		perClient = 1
	}
	for len(clients)*perClient < Plan.InFlight {
		for _, address := range Addresses() {
			clients = append(clients, connect[Plan.Client](address))
		}
	}
	workers := make([]Worker, Plan.InFlight)
	var group sync.WaitGroup
	for i := range workers {
		group.Go(func() { workers[i] = clients[i%len(clients)](fmt.Sprintf("bench-%d", i)) })
	}
	group.Wait()

	start := time.Now().Add(seconds(Plan.WarmupS))
	end := start.Add(seconds(Plan.Seconds))
	latencies := make([][]time.Duration, len(workers))
	for i, w := range workers {
		group.Go(func() { latencies[i] = cycle(w, start, end) })
	}
	time.Sleep(time.Until(start))
	fmt.Println("started")
	time.Sleep(time.Until(end))
	fmt.Println("ended")
	group.Wait()

	for _, w := range workers {
		group.Go(w.Close)
	}
	group.Wait()
	Check(json.NewEncoder(os.Stdout).Encode(slices.Concat(latencies...)))
}
