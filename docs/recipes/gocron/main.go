// Run a job every second in one of several replicas.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/jonboulle/clockwork"

	"coterie"
)

const maxSkew = 2 * time.Second

var (
	elect = flag.Bool("elect", false, "run all jobs in the leader")
	clock = clockwork.NewRealClock()
)

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client := must(coterie.New(coterie.Config{TTL: 3 * time.Second}))
	defer client.Close()

	coordination := gocron.WithDistributedLocker(Locker{client, clock, time.Second, maxSkew})
	if *elect {
		elector := &Elector{Client: client, Group: "gocron", MaxSkew: maxSkew}
		// The leader resigns in client.Close, after its jobs have ended.
		go func() { log.Println(elector.Run(context.Background())); stop() }()
		coordination = gocron.WithDistributedElector(elector)
	}
	scheduler := must(gocron.NewScheduler(coordination, gocron.WithClock(clock)))
	defer scheduler.Shutdown()

	report := func() { fmt.Println("report at", clock.Now().Format(time.TimeOnly)) }
	must(scheduler.NewJob(gocron.CronJob("* * * * * *", true), gocron.NewTask(report), gocron.WithName("report")))
	scheduler.Start()
	<-ctx.Done()
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
