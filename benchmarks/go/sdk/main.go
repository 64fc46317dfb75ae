// The load generator with Coterie's client for Go. TLS and the access token come from the environment.
package main

import (
	"context"
	"log/slog"
	"time"

	"coterie"
	"coterie/api"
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
		acquire := func() { lock = load.Must(session.Lock(ctx, load.LockName(name))) }
		worker := load.Worker{Close: func() { load.Check(session.Close()) }}
		switch load.Plan.Work {
		case "keepalive":
			renew := api.RenewSession{ID: session.ID(), Session: session.Secret()}
			worker.Begin = func() { load.Must(coterie.Call(ctx, client, renew)) }
		case "read":
			load.Must(session.Lock(ctx, name))
			worker.Begin = func() { load.Must(coterie.Call(ctx, client, api.GetLock{Name: name})) }
		default:
			worker.Begin = acquire
			worker.Finish = func() { load.Check(lock.Release()) }
		}
		return worker
	}
}

func outage() {
	session := load.Must(newClient(load.Addresses()...).NewSession(context.Background(), time.Minute))
	load.Outage(func(ctx context.Context, name string) (func(), error) {
		lock, err := session.Lock(ctx, name)
		return func() { lock.Release() }, err
	})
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
	case "outage":
		outage()
	case "overload":
		overload()
	default:
		load.Run(map[string]func(string) load.Client{"sdk-go": connect})
	}
}
