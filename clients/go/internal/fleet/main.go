// Fleet is the Go worker of the long run. Its arguments are its tubes.
// jepsen-style/jepsen/drills/fleet describes the kinds of jobs, and the ledger that they write to.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"coterie"
)

const step = 200 * time.Millisecond

var (
	ledger *os.File
	leaked sync.Map
)

func work(ctx context.Context, job *coterie.Job) error {
	var body struct {
		Label, Kind string
		Seconds     float64
	}
	if err := job.Body.Decode(&body); err != nil {
		return coterie.Permanent(err)
	}
	note := func(event string) {
		now := float64(time.Now().UnixMilli()) / 1000
		if _, err := fmt.Fprintf(ledger, "%.3f %s %d %s %s %d\n", now, os.Getenv("FLEET_WORKER"), os.Getpid(), event, body.Label, job.Attempt); err != nil {
			log.Fatal(err)
		}
	}
	note("begin")
	for range int(math.Round(body.Seconds / step.Seconds())) {
		time.Sleep(step)
		note("step")
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	switch isFirst := job.Attempt == 1; {
	case body.Kind == "broken":
		return errors.New("the database does not respond")
	case body.Kind == "flaky" && isFirst:
		panic("a bug")
	case body.Kind == "crash" && isFirst:
		os.Exit(77)
	case body.Kind == "hang" && isFirst:
		for ctx.Err() == nil {
			note("step")
			time.Sleep(step)
		}
		for {
			note("ignore")
			time.Sleep(step)
		}
	case body.Kind == "leak":
		file, err := os.Open(os.DevNull)
		if err != nil {
			return err
		}
		leaked.Store(file, strings.Repeat("x", 4<<20))
	}
	note("done")
	return nil
}

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() (err error) {
	signalled, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	if ledger, err = os.OpenFile(os.Getenv("FLEET_LEDGER"), os.O_WRONLY|os.O_APPEND, 0); err != nil {
		return err
	}
	client, err := coterie.New(coterie.Config{})
	if err != nil {
		return err
	}
	defer client.Close()

	config := coterie.WorkerConfig{Tubes: os.Args[1:], Concurrency: 4, MaxRunTime: 100 * time.Second}
	worker := client.NewWorker(config, work)
	context.AfterFunc(signalled, func() {
		grace, cancel := context.WithTimeout(context.Background(), 25*time.Second)
		defer cancel()
		worker.Shutdown(grace)
	})
	return worker.Run(context.Background())
}
