// The load generator with Coterie's client for Go. TLS and the access token come from the environment.
package main

import (
	"context"
	"log/slog"
	"time"

	"coterie"
	"coterie/benchmarks/load"
)

func newClient(addresses ...string) *coterie.Client {
	return load.Must(coterie.New(coterie.Config{Endpoints: addresses, Logger: slog.New(slog.DiscardHandler)}))
}

func connect(address string) load.Client {
	client, ctx := newClient(address), context.Background()
	return func(name string) load.Worker {
		session := load.Must(client.NewSession(ctx, time.Minute))
		var lock *coterie.Grant
		return load.Worker{
			Begin:  func() { lock = load.Must(session.Lock(ctx, load.LockName(name))) },
			Finish: func() { load.Check(lock.Release()) },
			Close:  func() { load.Check(session.Close()) },
		}
	}
}

func hold(ctx context.Context, name string) (context.Context, error) {
	deadline, _ := ctx.Deadline()
	lock, err := newClient(load.Addresses()...).Lock(ctx, name, coterie.MaxWait(time.Until(deadline)))
	if err != nil {
		return nil, err
	}
	return lock.Context(), nil
}

func main() {
	load.ReadPlan()
	switch load.Plan.Work {
	case "hold":
		load.Hold(hold)
	case "overload":
		overload()
	default:
		load.Run(map[string]func(string) load.Client{"sdk-go": connect})
	}
}
