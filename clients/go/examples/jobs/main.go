// Put a job, and work until SIGTERM or Ctrl-C.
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

type Mail struct {
	To string `json:"to"`
}

// If send returns nil, the job is done. After an error, the job runs again later.
func send(ctx context.Context, job *coterie.Job) error {
	var mail Mail
	if err := job.Body.Decode(&mail); err != nil {
		return coterie.Permanent(err) // A retry would not help.
	}
	fmt.Println("sending a mail to", mail.To)
	return nil
}

func main() {
	signalled, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client, err := coterie.New(coterie.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	_, err = coterie.Call(signalled, client, api.PutJob{Tube: "mail", Body: Mail{To: "ann"}})
	if err != nil {
		log.Fatal(err)
	}

	worker := client.NewWorker(coterie.WorkerConfig{Tubes: []string{"mail"}, Concurrency: 4}, send)
	// The first signal lets the jobs in progress finish. A second one interrupts them.
	context.AfterFunc(signalled, func() {
		again, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
		defer cancel()
		worker.Shutdown(again)
	})
	if err := worker.Run(context.Background()); err != nil {
		log.Fatal(err)
	}
}
