// Driver lets the conformance suite use the client; see clients/conformance/DRIVER.md.
package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"log"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"coterie"
	"coterie/api"
)

type object = map[string]any

type command struct {
	ID, Of, Session, Units, Count, After, Step, Job         int64
	Do, CA, Call, Name, Ticket, Tube, Key, Pool, Task, Path string
	Group, Value, Error, Only                               string
	Endpoints                                               []string
	Labels                                                  map[string]string
	Token, Body, Data, Result                               any
	TokenFile                                               string `json:"token_file"`
	Sizes                                                   []int
	Keys                                                    []string
	Shared, Permanent, Interrupted, Always                  bool
	Concurrency, Cancellable                                int
	Timeout                                                 ms     `json:"timeout_ms"`
	TTL                                                     ms     `json:"ttl_ms"`
	Wait                                                    ms     `json:"wait_ms"`
	TTR                                                     ms     `json:"ttr_ms"`
	Delay                                                   *ms    `json:"delay_ms"`
	Retry                                                   ms     `json:"retry_ms"`
	MaxRun                                                  ms     `json:"max_run_ms"`
	MaxFailures                                             *int64 `json:"max_failures"`
	Grace                                                   ms     `json:"grace_ms"`
}

type ms int64

func (n ms) duration() time.Duration { return time.Duration(n) * time.Millisecond }

// An attempt is a call of a handler that waits for the command finish.
type attempt struct {
	check  func() error
	result chan error
	ctx    context.Context
}

var (
	client   *coterie.Client
	cancels  sync.Map // by the id of a command
	objects  sync.Map // sessions, grants and services, by the id of their command
	attempts sync.Map // by token
	running  sync.Map // jobs, by token
	output   sync.Mutex
	ended    = make(chan struct{})
)

func main() {
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var c command
		if err := input.Decode(&c); err != nil {
			log.Fatal(err)
		}
		ctx, cancel := context.WithCancel(context.Background())
		cancels.Store(c.ID, cancel)
		go func() {
			if ok, err := execute(ctx, c); err != nil {
				send(object{"id": c.ID, "error": describe(err)})
			} else if ok == nil {
				send(object{"id": c.ID, "ok": object{}})
			} else {
				send(object{"id": c.ID, "ok": ok})
			}
		}()
	}
	close(ended)
	if client != nil {
		client.Close()
	}
}

func jobsOf(c command) []api.PutJob {
	jobs := make([]api.PutJob, c.Count)
	for i := range jobs {
		jobs[i] = api.PutJob{Tube: c.Tube, Body: strings.Repeat("x", c.Sizes[i%len(c.Sizes)]), TTR: c.TTR.duration()}
		if c.Keys != nil {
			jobs[i].Key = c.Keys[i]
		}
	}
	return jobs
}

func burst(ctx context.Context, c command) (object, error) {
	var cancellable, others sync.WaitGroup
	jobs, start := jobsOf(c), make(chan struct{})
	errs := make([]error, len(jobs))
	for i, job := range jobs {
		puts, own := &cancellable, ctx
		if c.Cancellable > 0 && i >= c.Cancellable {
			puts, own = &others, context.WithoutCancel(ctx)
		}
		puts.Add(1)
		go func() { defer puts.Done(); <-start; _, errs[i] = coterie.Call(own, client, job) }()
	}
	close(start)
	if cancellable.Wait(); ctx.Err() != nil {
		send(object{"id": c.ID, "event": "cancelled"})
	}
	others.Wait()
	var failed []int
	for i, err := range errs {
		if err != nil {
			failed = append(failed, i)
		}
	}
	if failed != nil && (c.Keys != nil || c.Cancellable > 0) {
		return object{"failed": failed}, nil
	}
	return nil, cmp.Or(errs...)
}

func execute(ctx context.Context, c command) (object, error) {
	var from interface {
		Lock(context.Context, string, ...coterie.Option) (*coterie.Grant, error)
		RLock(context.Context, string, ...coterie.Option) (*coterie.Grant, error)
		Acquire(context.Context, string, int64, ...coterie.Option) (*coterie.Grant, error)
		ClaimSeveral(context.Context, string, int64, ...coterie.Option) (*coterie.Claim, error)
	}
	session, ok := find[*coterie.Session](&objects, c.Session)
	if from = session; !ok && c.Do != "connect" {
		from = client
	}
	wait := coterie.MaxWait(c.Wait.duration())
	granted := func(grant *coterie.Grant, err error) (object, error) {
		if err != nil {
			return nil, err
		}
		objects.Store(c.ID, grant)
		context.AfterFunc(grant.Context(), func() {
			if !errors.Is(context.Cause(grant.Context()), coterie.ErrReleased) {
				send(object{"id": c.ID, "event": "lost"})
			}
		})
		return object{"token": grant.Token()}, nil
	}
	switch c.Do {
	case "connect":
		return nil, connect(c)
	case "session":
		session, err := client.NewSession(ctx, c.TTL.duration())
		if err != nil {
			return nil, err
		}
		objects.Store(c.ID, session)
		context.AfterFunc(session.Context(), func() {
			if errors.Is(session.Err(), coterie.ErrLost) {
				send(object{"id": c.ID, "event": "lost"})
			}
		})
		return object{"session": session.ID()}, nil
	case "call":
		method, path, _ := strings.Cut(c.Call, " ")
		body, _ := c.Body.(object)
		text, _ := body["wait"].(string)
		wait, _ := time.ParseDuration(text)
		response, err := client.Do(ctx, api.Request{Method: method, Path: path, Body: c.Body, Wait: wait})
		if err != nil {
			return nil, err
		}
		return object{"body": response.Body}, nil
	case "close":
		client.Close()
		return nil, nil
	case "close_in_block":
		lock, err := from.Lock(ctx, c.Name)
		if err != nil {
			return nil, err
		}
		defer lock.Release()
		client.Close()
		send(object{"id": c.ID, "event": "closed"})
		select {}
	case "lock":
		if c.Shared {
			return granted(from.RLock(ctx, c.Name, wait))
		}
		return granted(from.Lock(ctx, c.Name, wait))
	case "semaphore":
		return granted(from.Acquire(ctx, c.Name, cmp.Or(c.Units, 1), wait))
	case "claim":
		claim, err := from.ClaimSeveral(ctx, c.Name, cmp.Or(c.Count, 1), wait, coterie.Labels(c.Labels))
		if err != nil {
			return nil, err
		}
		granted(claim.Grant, nil)
		return object{"token": claim.Token(), "ticket": claim.Ticket, "data": claim.Data}, nil
	case "issue":
		return granted(session.Issue(ctx, c.Name, c.Ticket, c.Data))
	case "check":
		if a, ok := find[attempt](&attempts, c.Token); ok {
			return object{"token": c.Token}, asLost(a.check())
		}
		grant, _ := find[*coterie.Grant](&objects, c.Of)
		return object{"token": grant.Token()}, asLost(grant.Err())
	case "release":
		if session, ok := find[*coterie.Session](&objects, c.Of); ok {
			return nil, session.Close()
		}
		grant, _ := find[*coterie.Grant](&objects, c.Of)
		return nil, grant.Release()
	case "put":
		put, err := coterie.Call(ctx, client, api.PutJob{
			Tube: c.Tube, Body: c.Body, TTR: c.TTR.duration(), Delay: cmp.Or(c.Delay, new(ms)).duration(), Key: c.Key,
			Name: c.Name, Retry: &api.RetryRule{MaxFailures: c.MaxFailures, Delay: c.Retry.duration()},
		})
		if err != nil {
			return nil, err
		}
		return object{"job": put.Job}, nil
	case "burst":
		return burst(ctx, c)
	case "put_many":
		results, err := client.PutMany(ctx, jobsOf(c))
		var failed []int
		for i, result := range results {
			if result.Err != nil {
				failed = append(failed, i)
			}
		}
		if failed != nil {
			return object{"failed": failed}, nil
		}
		byID := func(a, b coterie.PutResult) int { return cmp.Compare(a.Job, b.Job) }
		return object{"in_order": slices.IsSortedFunc(results, byID)}, err
	case "put_task":
		task := api.TaskToPut{ID: c.Task, Data: c.Data, Permanent: &c.Permanent}
		_, err := coterie.Call(ctx, client, api.PutTasks{Pool: c.Pool, Tasks: []api.TaskToPut{task}})
		return nil, err
	case "work":
		config := coterie.WorkerConfig{Tubes: []string{c.Tube}, Concurrency: c.Concurrency, MaxRunTime: c.MaxRun.duration()}
		serve(ctx, c, client.NewWorker(config, func(ctx context.Context, job *coterie.Job) error {
			if c.Only != "" && string(job.Body.Bytes()) != c.Only {
				return nil
			}
			running.Store(float64(job.Token), job)
			return handle(ctx, c, job.Token, job.Err, object{"job": job.ID, "body": job.Body, "name": job.Name, "max_failures": job.MaxFailures,
				"created_at_ms": job.CreatedAt.UnixMilli(), "due_at_ms": job.DueAt.UnixMilli()})
		}))
	case "run":
		retries := coterie.Retries{Delay: cmp.Or(c.Retry, 100).duration()}
		if c.MaxFailures != nil {
			retries.MaxFailures = *c.MaxFailures
		}
		config := coterie.RunnerConfig{Pool: c.Pool, Concurrency: c.Concurrency, TTL: c.TTL.duration(), MaxRunTime: c.MaxRun.duration(), Retries: retries}
		serve(ctx, c, client.NewRunner(config, func(ctx context.Context, task *coterie.Task) error {
			return handle(ctx, c, task.Token, task.Err, object{"task": task.ID, "data": task.Data, "permanent": task.Permanent})
		}))
	case "elect":
		config := coterie.CandidateConfig{Group: c.Group, Value: c.Value, TTL: c.TTL.duration()}
		serve(ctx, c, client.NewCandidate(config, func(ctx context.Context, leadership *coterie.Grant) error {
			return handle(ctx, c, leadership.Token(), leadership.Err, object{})
		}))
	case "put_parts":
		job, _ := find[*coterie.Job](&running, c.Token)
		if c.Always {
			return nil, job.PutPartsAlways(ctx, c.Step, jobsOf(c))
		}
		return nil, job.PutParts(ctx, c.Step, jobsOf(c))
	case "results":
		found, err := client.Results(ctx, c.Job)
		results := []api.Payload{}
		for _, one := range found {
			results = append(results, one.Result)
		}
		return object{"results": results}, err
	case "finish":
		if job, ok := find[*coterie.Job](&running, c.Token); ok {
			job.Result = c.Result
		}
		a, _ := find[attempt](&attempts, c.Token)
		if c.Interrupted {
			a.result <- a.ctx.Err()
		} else if c.Delay != nil {
			a.result <- coterie.Postpone(c.Delay.duration())
		} else if c.Permanent {
			a.result <- coterie.Permanent(errors.New(c.Error))
		} else if c.Error != "" {
			a.result <- errors.New(c.Error)
		}
		close(a.result)
	case "stop", "cancel":
		if service, ok := find[*coterie.Service](&objects, c.Of); ok {
			grace, cancel := context.WithTimeout(ctx, c.Grace.duration())
			defer cancel()
			service.Shutdown(grace)
			service.Shutdown(ctx) // waits for the handlers
		}
		cancel, _ := find[context.CancelFunc](&cancels, c.Of)
		cancel()
	case "watch":
		go func() {
			for e, err := range client.WatchAfter(ctx, c.Path, c.After) {
				if err != nil {
					fail(c, err)
				} else if e.What == coterie.Resync {
					send(object{"id": c.ID, "event": "resync"})
				} else {
					send(object{"id": c.ID, "event": "change", "what": e.What, "path": e.Path, "index": e.Index, "seq": e.Seq})
				}
			}
		}()
	case "observe":
		go func() {
			for leader, err := range client.Observe(ctx, c.Group) {
				if err != nil {
					fail(c, err)
				} else if leader == nil {
					send(object{"id": c.ID, "event": "leader", "token": nil, "value": nil})
				} else {
					send(object{"id": c.ID, "event": "leader", "token": leader.Token, "value": leader.Value})
				}
			}
		}()
	default:
		log.Fatalf("unknown command %q", c.Do)
	}
	return nil, nil
}

// A reporter sends the event reported for the warnings and errors of the library.
type reporter struct{ id int64 }

func (r reporter) Write(line []byte) (int, error) {
	text := string(line)
	send(object{"id": r.id, "event": "reported", "error": strings.Contains(text, "level=ERROR"), "detail": text})
	return len(line), nil
}

func connect(c command) (err error) {
	config := coterie.Config{Endpoints: c.Endpoints, Timeout: c.Timeout.duration()}
	config.Logger = slog.New(slog.NewTextHandler(reporter{c.ID}, &slog.HandlerOptions{Level: slog.LevelWarn}))
	// Only the environment can give a fixed token.
	if token, ok := c.Token.(string); ok || c.TokenFile != "" {
		os.Setenv("COTERIE_ACCESS_TOKEN", token)
		os.Setenv("COTERIE_ACCESS_TOKEN_FILE", c.TokenFile)
	}
	if c.CA != "" {
		pem, err := os.ReadFile(c.CA)
		if err != nil {
			return err
		}
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		config.TLS.RootCAs.AppendCertsFromPEM(pem)
	}
	client, err = coterie.New(config)
	return err
}

func serve(ctx context.Context, c command, service *coterie.Service) {
	objects.Store(c.ID, service)
	go func() { fail(c, service.Run(ctx)) }()
}

func handle(ctx context.Context, c command, token int64, check func() error, started object) error {
	a := attempt{check, make(chan error, 1), ctx}
	attempts.Store(float64(token), a) // as encoding/json decodes it
	started["id"], started["event"], started["token"] = c.ID, "started", token
	send(started)
	defer context.AfterFunc(ctx, func() {
		isCancelRequested := errors.Is(context.Cause(ctx), coterie.ErrCancelRequested)
		send(object{"id": c.ID, "event": "lost", "token": token, "cancel_requested": isCancelRequested})
	})()
	select {
	case err := <-a.result:
		return err
	case <-ended:
		<-ctx.Done()
		return ctx.Err()
	}
}

func fail(c command, err error) {
	if err != nil && !errors.Is(err, context.Canceled) && !errors.Is(err, coterie.ErrClosed) {
		send(object{"id": c.ID, "event": "failed", "code": describe(err)["code"]})
	}
}

func asLost(err error) error {
	if err != nil {
		return errors.Join(coterie.ErrLost, err)
	}
	return nil
}

func describe(err error) object {
	var problem *coterie.Error
	isRequest := errors.As(err, &problem)
	code := "invalid"
	switch {
	case errors.Is(err, coterie.ErrLost):
		return object{"code": "lost", "definite": false, "detail": err.Error()}
	case errors.Is(err, coterie.ErrClosed):
		code = "closed"
	case errors.Is(err, context.Canceled):
		code = "cancelled"
	case isRequest:
		code = cmp.Or(string(problem.Code), "unavailable")
	}
	return object{"code": code, "definite": !isRequest || problem.Definite, "detail": err.Error()}
}

func find[T any](m *sync.Map, key any) (T, bool) {
	value, _ := m.Load(key)
	found, ok := value.(T)
	return found, ok
}

func send(line object) {
	output.Lock()
	defer output.Unlock()
	if err := json.NewEncoder(os.Stdout).Encode(line); err != nil {
		log.Fatal(err)
	}
}
