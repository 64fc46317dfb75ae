// Put two tasks, and run a share of their pool until SIGTERM or Ctrl-C.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	"coterie"
	"coterie/api"
)

func read(ctx context.Context, task *coterie.Task) error {
	fmt.Println("reading", task.ID)
	<-ctx.Done() // Read messages here, until this runner must stop the task.
	return ctx.Err()
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client, err := coterie.New(coterie.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	yes := true
	tasks := []api.TaskToPut{{ID: "partition-0", Permanent: &yes}, {ID: "partition-1", Permanent: &yes}}
	_, err = coterie.Call(ctx, client, api.PutTasks{Pool: "readers", Tasks: tasks, GiveBack: &yes})
	if err != nil {
		log.Fatal(err)
	}

	runner := client.NewRunner(coterie.RunnerConfig{Pool: "readers", Concurrency: 12}, read)
	if err := runner.Run(ctx); err != nil {
		log.Fatal(err)
	}
}
