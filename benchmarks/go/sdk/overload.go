package main

import (
	"context"
	"encoding/json"
	"os"
	"sync"
	"time"

	"coterie"
	"coterie/api"
	"coterie/benchmarks/load"
)

// figures are the fields of Overload in ../../leases.py.
type figures struct {
	mu     sync.Mutex
	values map[string]int64
}

func (f *figures) count(name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.values[name]++
}

func (f *figures) longest(name string, since time.Time) {
	ms := time.Since(since).Milliseconds()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.values[name] = max(f.values[name], ms)
}

// overload lets one client start lock cycles at fixed intervals, whether or not the earlier ones have ended.
func overload() {
	f := &figures{values: map[string]int64{}}
	ctx, cancel := context.WithTimeout(context.Background(), time.Duration(load.Plan.Seconds*1e9))
	defer cancel()
	client := newClient(load.Addresses()...)
	session := load.Must(client.NewSession(context.Background(), 0))
	context.AfterFunc(session.Context(), func() { f.count("lost") })
	go func() {
		for due := time.Now(); ctx.Err() == nil; due = due.Add(time.Duration(load.Plan.PauseS * 1e9)) {
			time.Sleep(time.Until(due))
			f.longest("late_ms", due)
			go f.cycle(ctx, session)
		}
	}()
	f.probe(ctx, client, session)
	f.mu.Lock()
	load.Check(json.NewEncoder(os.Stdout).Encode(f.values))
}

// cycle counts a lock cycle if it ends within the measurement.
func (f *figures) cycle(measurement context.Context, session *coterie.Session) {
	f.count("started")
	ctx := context.Background()
	if load.Plan.PatienceS > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Duration(load.Plan.PatienceS*1e9))
		defer cancel()
	}
	lock, err := session.Lock(ctx, load.LockName(""), coterie.MaxWait(0))
	if err == nil {
		err = lock.Release()
	}
	if measurement.Err() == nil && err == nil {
		f.count("finished")
	} else if measurement.Err() == nil {
		f.count("failed")
	}
}

// probe measures further renewals of a session, because the client does not report its own.
func (f *figures) probe(measurement context.Context, client *coterie.Client, session *coterie.Session) {
	for ; measurement.Err() == nil; time.Sleep(500 * time.Millisecond) {
		began := time.Now()
		coterie.Call(context.Background(), client, api.RenewSession{ID: session.ID(), Session: session.Secret()})
		f.longest("keepalive_ms", began)
	}
}
