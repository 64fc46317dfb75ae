// The measured process of ../../workers.py, with Coterie's client for Go. Its argument is the plan.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"coterie"
	"coterie/api"
	"coterie/benchmarks/load"
)

var plan struct {
	Work                             string
	Concurrency, Port, Warmup, Count int
}

var finished atomic.Int64

// count counts a job or a request, and reports whether it was the last one.
func count() bool {
	number, last := int(finished.Add(1)), plan.Warmup+plan.Count
	if number == plan.Warmup || number == last {
		fmt.Println(number)
	}
	return number == last
}

func work(ctx context.Context, client *coterie.Client, put api.PutJob) {
	for _, result := range load.Must(client.PutMany(ctx, slices.Repeat([]api.PutJob{put}, plan.Warmup+plan.Count))) {
		load.Check(result.Err)
	}
	var worker *coterie.Service
	config := coterie.WorkerConfig{Tubes: []string{put.Tube}, Concurrency: plan.Concurrency}
	worker = client.NewWorker(config, func(context.Context, *coterie.Job) error {
		if count() {
			go worker.Shutdown(ctx)
		}
		return nil
	})
	load.Check(worker.Run(ctx))
}

func main() {
	load.Check(json.Unmarshal([]byte(os.Args[1]), &plan))
	client := load.Must(coterie.New(coterie.Config{Endpoints: []string{fmt.Sprint("127.0.0.1:", plan.Port)}}))
	ctx := context.Background()
	put := api.PutJob{Tube: fmt.Sprint("bench-", os.Getpid()), Body: strings.Repeat("x", 64)}
	switch plan.Work {
	case "put":
		for isLast := false; !isLast; isLast = count() {
			load.Must(coterie.Call(ctx, client, put))
		}
	case "lock":
		for isLast := false; !isLast; isLast = count() {
			load.Check(load.Must(client.Lock(ctx, load.LockName(""))).Release())
		}
	default:
		work(ctx, client, put)
	}
	load.Check(client.Close())
}
