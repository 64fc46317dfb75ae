package coterie_test

// The examples need a cluster: "make run" starts one at the default endpoints. The documentation
// includes the marked sections.

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"coterie"
	"coterie/api"
)

func connect() (context.Context, *coterie.Client) {
	client, err := coterie.New(coterie.Config{})
	if err != nil {
		log.Fatal(err)
	}
	return context.Background(), client
}

// [start:sessions]

func ExampleClient_NewSession() {
	ctx, client := connect()
	defer client.Close()

	session, err := client.NewSession(ctx, 10*time.Second) // renewed in the background
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(session.Err())
	session.Close() // releases everything that it holds
	fmt.Println(context.Cause(session.Context()))
	// Output:
	// <nil>
	// coterie: closed
}

// [end:sessions]

func ExampleClient_Lock() {
	ctx, client := connect()
	defer client.Close()

	lock, err := client.Lock(ctx, "orders", coterie.MaxWait(30*time.Second))
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release()
	// Work under lock.Context(), and send lock.Token() with each write.
	fmt.Println(lock.Err(), lock.Token() > 0)

	_, err = client.RLock(ctx, "orders", coterie.MaxWait(0))
	fmt.Println(errors.Is(err, api.ErrLockHeld))
	// Output:
	// <nil> true
	// true
}

// [start:semaphores]

func ExampleClient_Acquire() {
	ctx, client := connect()
	defer client.Close()

	if _, err := coterie.Call(ctx, client, api.SetSemaphore{Name: "printers", Limit: 3}); err != nil {
		log.Fatal(err)
	}
	units, err := client.Acquire(ctx, "printers", 2)
	if err != nil {
		log.Fatal(err)
	}
	defer units.Release()

	printers, err := coterie.Call(ctx, client, api.GetSemaphore{Name: "printers"})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(printers.Free)
	// Output: 1
}

// [end:semaphores]
// [start:tickets]

func ExampleClient_Claim() {
	ctx, client := connect()
	defer client.Close()

	provider, err := client.NewSession(ctx, 10*time.Second)
	if err != nil {
		log.Fatal(err)
	}
	offer, err := provider.Issue(ctx, "gpus", "host7-gpu1", "10.0.0.7:9000")
	if err != nil {
		log.Fatal(err)
	}

	claim, err := client.Claim(ctx, "gpus")
	if err != nil {
		log.Fatal(err)
	}
	defer claim.Release()
	fmt.Println(claim.Ticket, claim.Data)

	offer.Release() // withdraws the ticket
	<-claim.Context().Done()
	fmt.Println(errors.Is(claim.Err(), coterie.ErrLost))
	// Output:
	// host7-gpu1 10.0.0.7:9000
	// true
}

// [end:tickets]
// [start:elections]

func ExampleClient_NewCandidate() {
	ctx, client := connect()
	defer client.Close()

	config := coterie.CandidateConfig{Group: "schedulers", Value: "10.0.0.7:8080"}
	candidate := client.NewCandidate(config, func(ctx context.Context, leadership *coterie.Grant) error {
		// ctx is cancelled when the leadership is lost. Any client can observe the group:
		for leader, err := range client.Observe(ctx, "schedulers") {
			if err != nil {
				return err
			}
			fmt.Println(leader.Value, leader.Token == leadership.Token())
			break
		}
		return nil // resigns
	})
	if err := candidate.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: 10.0.0.7:8080 true
}

// [end:elections]

func ExampleClient_NewWorker() {
	ctx, client := connect()
	defer client.Close()

	type Mail struct{ To string }
	if _, err := coterie.Call(ctx, client, api.PutJob{Tube: "mail-go", Body: Mail{To: "ann"}}); err != nil {
		log.Fatal(err)
	}

	sent := make(chan string, 1)
	config := coterie.WorkerConfig{Tubes: []string{"mail-go"}, Concurrency: 4}
	worker := client.NewWorker(config, func(ctx context.Context, job *coterie.Job) error {
		var mail Mail
		if err := job.Body.Decode(&mail); err != nil {
			return coterie.Permanent(err) // gives the job up; after other errors, the tube retries it
		}
		sent <- mail.To
		return nil // deletes the job
	})
	go func() {
		fmt.Println(<-sent)
		worker.Shutdown(ctx) // lets the jobs in progress finish
	}()
	if err := worker.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: ann
}

func ExampleCall_schedule() {
	ctx, client := connect()
	defer client.Close()

	type Report struct{ Format string }
	_, err := coterie.Call(ctx, client, api.SetSchedule{
		Name: "weekly-go", Cron: "0 6 * * MON", Timezone: "Europe/Berlin",
		Job: api.ScheduleJob{Tube: "reports-go", Body: Report{Format: "pdf"}},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer coterie.Call(ctx, client, api.DeleteSchedule{Name: "weekly-go"})
	// Do not wait for Monday.
	if _, err := coterie.Call(ctx, client, api.RunSchedule{Name: "weekly-go"}); err != nil {
		log.Fatal(err)
	}

	written := make(chan string, 1)
	config := coterie.WorkerConfig{Tubes: []string{"reports-go"}}
	worker := client.NewWorker(config, func(ctx context.Context, job *coterie.Job) error {
		var report Report
		if err := job.Body.Decode(&report); err != nil {
			return coterie.Permanent(err)
		}
		written <- job.Name + " " + report.Format
		return nil
	})
	go func() {
		fmt.Println(<-written)
		worker.Shutdown(ctx)
	}()
	if err := worker.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: weekly-go pdf
}

func ExampleClient_NewRunner() {
	ctx, client := connect()
	defer client.Close()

	_, err := coterie.Call(ctx, client, api.PutTasks{Pool: "reports-go", Tasks: []api.TaskToPut{
		{ID: "import 7", Data: "s3://in/7"},
	}})
	if err != nil {
		log.Fatal(err)
	}

	done := make(chan *coterie.Task, 1)
	config := coterie.RunnerConfig{Pool: "reports-go", Concurrency: 4}
	runner := client.NewRunner(config, func(ctx context.Context, task *coterie.Task) error {
		done <- task
		return nil // finishes the task; after an error, it is retried
	})
	go func() {
		task := <-done
		fmt.Println(task.ID, task.Data)
		runner.Shutdown(ctx)
	}()
	if err := runner.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: import 7 s3://in/7
}

// [start:watch]

func ExampleClient_WatchAfter() {
	ctx, client := connect()
	defer client.Close()

	cluster, err := coterie.Call(ctx, client, api.GetCluster{})
	if err != nil {
		log.Fatal(err)
	}
	lock, err := client.Lock(ctx, "watched/go")
	if err != nil {
		log.Fatal(err)
	}
	lock.Release()

	for event, err := range client.WatchAfter(ctx, "/locks/watched/go", cluster.Applied) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(event.What, event.Path)
		if event.What == "released" {
			break
		}
	}
	// Output:
	// granted /locks/watched/go
	// released /locks/watched/go
}

// [end:watch]

func ExampleError() {
	ctx, client := connect()
	defer client.Close()

	lock, err := client.Lock(ctx, "deploy", coterie.Note("release 812"))
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release()
	other, err := client.NewSession(ctx, 0)
	if err != nil {
		log.Fatal(err)
	}
	_, err = other.Lock(ctx, "deploy", coterie.MaxWait(0))

	var refusal *coterie.Error
	var held api.LockHeld
	if errors.As(err, &refusal) && refusal.Decode(&held) == nil {
		fmt.Println(refusal.Code, refusal.Definite, held.HolderNote)
	}
	// Output: lock_held true release 812
}

func ExampleCall_batch() {
	ctx, client := connect()
	defer client.Close()

	done, err := coterie.Call(ctx, client, api.RunBatch{Atomic: true, Commands: []api.BatchCommand{
		api.Batched(api.PutJob{Tube: "thumbnails", Body: []byte{0xff, 0xd8}}),
		api.Batched(api.PutJob{Tube: "reminders", Body: "bob", Delay: time.Hour}),
	}})
	if err != nil {
		log.Fatal(err)
	}
	for _, answer := range done.Answers {
		var put api.JobPut
		if err := answer.Body.Decode(&put); err != nil {
			log.Fatal(err)
		}
		fmt.Println(put.Tube, put.State)
	}
	// Output:
	// thumbnails ready
	// reminders delayed
}
