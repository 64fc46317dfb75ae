//go:build go1.26

package coterie_test

// These tests need a cluster, like the examples. They cover what the conformance suite cannot see.

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"runtime/pprof"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"coterie"
	"coterie/api"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// setUp returns a client, and a name that no other test uses.
func setUp(t *testing.T) (*coterie.Client, string) {
	client := must(coterie.New(coterie.Config{Logger: slog.New(slog.NewTextHandler(t.Output(), nil))}))
	t.Cleanup(func() {
		if err := client.Close(); err != nil {
			t.Error(err)
		}
	})
	return client, rand.Text()
}

// keep releases a grant when Close cancels its context.
func keep(grant *coterie.Grant) { context.AfterFunc(grant.Context(), func() { grant.Release() }) }

func until(t *testing.T, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the condition was never met")
		}
	}
}

func TestReadersAndWritersOfOneClientExcludeEachOther(t *testing.T) {
	client, name := setUp(t)
	var witness sync.RWMutex
	var callers sync.WaitGroup
	for i := range 12 {
		callers.Go(func() {
			lock, enter, leave := client.Lock, witness.TryLock, witness.Unlock
			if i%2 == 0 {
				lock, enter, leave = client.RLock, witness.TryRLock, witness.RUnlock
			}
			for round := range 10 {
				// Some waits are cancelled, at about the time of their grant.
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(round*round*round)*time.Millisecond)
				grant, err := lock(ctx, name)
				cancel()
				if errors.Is(err, context.DeadlineExceeded) {
					continue
				}
				if must(grant, err); !enter() {
					panic("the lock has two holders")
				}
				checked := must(coterie.Call(t.Context(), client, api.CheckLock{Name: name, Token: grant.Token()}))
				leave()
				if err := grant.Release(); err != nil || !checked.Valid {
					t.Errorf("valid: %v, release: %v", checked.Valid, err)
				}
			}
		})
	}
	callers.Wait()
	until(t, func() bool { return must(coterie.Call(t.Context(), client, api.GetLock{Name: name})).Mode == "" })
}

func TestMoreWaitersThanAChannelAllows(t *testing.T) {
	client, name := setUp(t)
	const waiters = 530
	must(coterie.Call(t.Context(), client, api.SetSemaphore{Name: name, Limit: 0}))
	var callers sync.WaitGroup
	for range waiters {
		callers.Go(func() { keep(must(client.Acquire(t.Context(), name, 1))) })
	}
	until(t, func() bool {
		return must(coterie.Call(t.Context(), client, api.GetSemaphore{Name: name})).QueueLength == waiters
	})
	must(coterie.Call(t.Context(), client, api.SetSemaphore{Name: name, Limit: waiters}))
	callers.Wait()
}

func TestFailingJobsAreGivenUp(t *testing.T) {
	for _, test := range []struct {
		fail     func() error
		attempts int64
		message  string
	}{
		{func() error { return errors.New("no disk") }, 3, "no disk"},
		{func() error { panic("boom") }, 3, "panic: boom"},
		{func() error { return fmt.Errorf("x: %w", coterie.Permanent(errors.New("invalid"))) }, 1, "x: invalid"},
	} {
		client, tube := setUp(t)
		body := bytes.Repeat([]byte{255}, 20_000)
		put := must(coterie.Call(t.Context(), client, api.PutJob{Tube: tube, Body: body}))
		must(coterie.Call(t.Context(), client, api.SetTube{Tube: tube, Retry: &api.RetrySettings{Delay: -1, MaxFailures: new(int64(3))}}))
		config := coterie.WorkerConfig{Tubes: []string{tube}}
		go client.NewWorker(config, func(context.Context, *coterie.Job) error { return test.fail() }).Run(t.Context())
		var job *api.JobView
		until(t, func() bool {
			job = must(coterie.Call(t.Context(), client, api.GetJob{Job: put.Job}))
			return job.State == "failed"
		})
		if job.Attempts != test.attempts || !strings.HasPrefix(job.LastError.Message, test.message) || !bytes.Equal(job.Body.Bytes(), body) {
			t.Errorf("%s: %d attempts, and the error %+v", test.message, job.Attempts, job.LastError)
		}
		if (job.Traceback != "") != strings.HasPrefix(test.message, "panic") {
			t.Errorf("%s: the traceback is %v", test.message, job.Traceback)
		}
	}
}

func TestRetryAndPurgeChangeOnlyTheSelectedJobs(t *testing.T) {
	client, tube := setUp(t)
	ctx := t.Context()
	// They need two pages of ids.
	jobs := slices.Repeat([]api.PutJob{{Tube: tube, Body: "x", Delay: time.Hour}}, 5100)
	jobs[0].Name = "remind"
	first := fmt.Sprint(must(client.PutMany(ctx, jobs))[0].Job)
	if _, err := client.PurgeJobs(ctx, api.ListJobIds{Tube: tube, ID: new("")}); !errors.Is(err, api.ErrBadRequest) {
		t.Errorf("an empty ID: %v", err)
	}
	got := []int64{
		must(coterie.Call(ctx, client, api.PurgeTube{Tube: tube, IDs: new([]int64)})).Purged,
		must(client.RetryJobs(ctx, api.ListJobIds{Tube: tube})),
		must(client.RetryJobs(ctx, api.ListJobIds{Tube: tube, ID: &first})),
		must(client.PurgeJobs(ctx, api.ListJobIds{Tube: tube, Name: new("")})),
	}
	if want := []int64{0, 0, 1, 5099}; !slices.Equal(got, want) {
		t.Errorf("got %v; want %v", got, want)
	}
}

func TestAKeptJobHasItsResultUnlessThatCannotBeStored(t *testing.T) {
	for at, result := range []any{"ok", make(chan int), strings.Repeat("x", 20_000), make([]byte, 2<<20)} {
		client, tube := setUp(t)
		tube += fmt.Sprint(at)
		put := must(coterie.Call(t.Context(), client, api.PutJob{Tube: tube, Body: "x", Keep: new(time.Minute)}))
		go client.NewWorker(coterie.WorkerConfig{Tubes: []string{tube}}, func(_ context.Context, job *coterie.Job) error {
			job.Result = result
			return nil
		}).Run(t.Context())
		job := must(coterie.Call(t.Context(), client, api.GetJob{Job: put.Job, Wait: 30 * time.Second}))
		if job.State != "done" || job.Attempts != 1 || (string(job.Result.Bytes()) == "ok") != (at == 0) {
			t.Errorf("result %d: %+v", at, job)
		}
	}
}

func TestAFailingTaskIsGivenUp(t *testing.T) {
	client, pool := setUp(t)
	must(coterie.Call(t.Context(), client, api.PutTasks{Pool: pool, Tasks: []api.TaskToPut{{ID: "a"}}}))
	config := coterie.RunnerConfig{Pool: pool, Retries: coterie.Retries{Delay: -1, MaxFailures: 2}}
	var calls atomic.Int64
	go client.NewRunner(config, func(context.Context, *coterie.Task) error { panic(calls.Add(1)) }).Run(t.Context())
	until(t, func() bool {
		return must(coterie.Call(t.Context(), client, api.GetTask{Pool: pool, Task: "a"})).State == "failed"
	})
	if calls.Load() != 2 {
		t.Errorf("%d calls", calls.Load())
	}
}

func TestCloseEndsEverything(t *testing.T) {
	other, name := setUp(t)
	put := must(coterie.Call(t.Context(), other, api.PutJob{Tube: name, Body: "a"}))
	must(coterie.Call(t.Context(), other, api.PutTasks{Pool: name, Tasks: []api.TaskToPut{{ID: "a"}}}))

	// All goroutines of the client inherit this label.
	pprof.Do(t.Context(), pprof.Labels("client", name), func(ctx context.Context) {
		client, _ := setUp(t)
		var started, ended sync.WaitGroup
		block := func(ctx context.Context) error { started.Done(); <-ctx.Done(); return ctx.Err() }
		expectClosed := func(f func() error) {
			started.Add(1)
			ended.Go(func() {
				if err := f(); !errors.Is(err, coterie.ErrClosed) {
					t.Errorf("got %v", err)
				}
			})
		}
		for _, service := range services(client, name, block) {
			expectClosed(func() error { return service.Run(ctx) })
		}
		expectClosed(func() (err error) {
			for _, err = range client.Observe(ctx, name+"/other") {
				if err == nil {
					started.Done()
				}
			}
			return err
		})
		keep(must(client.RLock(ctx, name)))
		keep(must(client.RLock(ctx, name)))
		expectClosed(func() error { started.Done(); _, err := client.Lock(ctx, name); return err })
		started.Wait()
		if err := client.Close(); err != nil {
			t.Error(err)
		}
		ended.Wait()
	})

	until(t, func() bool {
		var profile strings.Builder
		pprof.Lookup("goroutine").WriteTo(&profile, 1)
		return !strings.Contains(profile.String(), name)
	})
	must(other.Lock(t.Context(), name, coterie.MaxWait(0))).Release()
	must(other.Lock(t.Context(), "election/"+name, coterie.MaxWait(0))).Release()
	job := must(coterie.Call(t.Context(), other, api.GetJob{Job: put.Job}))
	task := must(coterie.Call(t.Context(), other, api.GetTask{Pool: name, Task: "a"}))
	if job.State != "ready" || job.Failures != 0 || task.Holder != "" || task.Failures != 0 {
		t.Errorf("job: %+v\ntask: %+v", job, task)
	}
}

func TestAHandlerThatExitsItsGoroutineHasFailed(t *testing.T) {
	client, tube := setUp(t)
	put := must(coterie.Call(t.Context(), client, api.PutJob{Tube: tube, Body: "a", Retry: &api.RetryRule{MaxFailures: new(int64(1))}}))
	config := coterie.WorkerConfig{Tubes: []string{tube}}
	go client.NewWorker(config, func(context.Context, *coterie.Job) error { runtime.Goexit(); return nil }).Run(t.Context())
	until(t, func() bool {
		return must(coterie.Call(t.Context(), client, api.GetJob{Job: put.Job})).State == "failed"
	})
}

func TestAnInvalidBodyIsRefusedAlone(t *testing.T) {
	client, tube := setUp(t)
	for _, body := range []string{`"\ud83d"`, `"\uD83D"`, "\"\xff\"", strings.Repeat("[", 3000) + strings.Repeat("]", 3000)} {
		_, err := coterie.Call(t.Context(), client, api.PutJob{Tube: tube, Body: json.RawMessage(body)})
		if !errors.Is(err, api.ErrBadRequest) {
			t.Errorf("%.10s: got %v", body, err)
		}
	}
}

func TestCallersDoNotQueueUpForASessionThatCannotBeOpened(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// Each attempt fails slowly and without a connection, so the clock can be simulated.
		var attempts atomic.Int64
		token := func() (string, error) { attempts.Add(1); time.Sleep(time.Minute); return "", errors.New("no token") }
		client := must(coterie.New(coterie.Config{Endpoints: []string{"http://127.0.0.1:1"}, Token: token}))
		defer client.Close()
		var callers sync.WaitGroup
		for range 10 {
			callers.Go(func() { client.Lock(t.Context(), "a", coterie.MaxWait(0)) })
		}
		callers.Wait()
		if attempts.Load() != 1 {
			t.Errorf("%d attempts, one after another", attempts.Load())
		}
	})
}

// An errgroup cancels its context with the error of another call.
func TestTheCauseOfACancellationIsNotARefusal(t *testing.T) {
	for _, code := range []api.Code{api.ErrLockHeld, api.ErrSessionExpired} {
		client, name := setUp(t)
		holder := must(client.Lock(t.Context(), name))
		keep(holder)
		waiters := func() int64 { return must(coterie.Call(t.Context(), client, api.GetLock{Name: name})).QueueLength }
		ctx, cancel := context.WithCancelCause(t.Context())
		var waiter sync.WaitGroup
		waiter.Go(func() { client.Lock(ctx, name) })
		until(t, func() bool { return waiters() == 1 })
		cancel(&coterie.Error{Code: code, Status: 409, Definite: true})
		waiter.Wait()
		if err := holder.Err(); err != nil {
			t.Fatal(err)
		}
		until(t, func() bool { return waiters() == 0 })
	}
}

func TestReleaseAfterOutlastsTheSession(t *testing.T) {
	client, name := setUp(t)
	session := must(client.NewSession(t.Context(), time.Minute))
	lock, ticket := must(session.Lock(t.Context(), name)), must(session.Issue(t.Context(), name, "a", nil))
	if lock.ReleaseAfter(31*24*time.Hour) == nil || ticket.ReleaseAfter(time.Hour) == nil {
		t.Error("an invalid call was accepted")
	}
	if err := errors.Join(lock.Err(), ticket.Err(), lock.ReleaseAfter(time.Hour), lock.Release(), session.Close()); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Lock(t.Context(), name, coterie.MaxWait(0)); !errors.Is(err, api.ErrLockHeld) {
		t.Errorf("got %v", err)
	}
}

func TestReleaseAfterOutlastsAFailureOfTheTokenFunction(t *testing.T) {
	other, name := setUp(t)
	var failuresLeft atomic.Int64
	client := must(coterie.New(coterie.Config{Token: func() (string, error) {
		if failuresLeft.Add(-1) >= 0 {
			return "", errors.New("the vault is down")
		}
		return os.Getenv("COTERIE_ACCESS_TOKEN"), nil
	}}))
	defer client.Close()
	lock := must(must(client.NewSession(t.Context(), time.Hour)).Lock(t.Context(), name))
	failuresLeft.Store(1)
	if err := lock.ReleaseAfter(time.Hour); err != nil {
		t.Error(err)
	}
	if _, err := other.Lock(t.Context(), name, coterie.MaxWait(0)); !errors.Is(err, api.ErrLockHeld) {
		t.Errorf("got %v", err)
	}
}

func TestANegativeDelayMeansNow(t *testing.T) {
	client, name := setUp(t)
	if put := must(coterie.Call(t.Context(), client, api.PutJob{Tube: name, Body: "a", Delay: -time.Hour})); put.State != "ready" {
		t.Errorf("the job is %s", put.State)
	}
	must(coterie.Call(t.Context(), client, api.ReserveFromTubes{Tubes: []string{name}, Wait: -time.Hour}))
	if err := must(client.Lock(t.Context(), name)).ReleaseAfter(-time.Hour); err != nil {
		t.Error(err)
	}
	must(client.Lock(t.Context(), name, coterie.MaxWait(0))).Release()
}

type key struct{}

func TestAGrantHasTheValuesOfItsCallerButNotItsCancellation(t *testing.T) {
	client, name := setUp(t)
	session := must(client.NewSession(t.Context(), time.Minute))
	must(coterie.Call(t.Context(), client, api.SetSemaphore{Name: name, Limit: 1}))
	ctx, cancel := context.WithTimeout(context.WithValue(t.Context(), key{}, "trace"), time.Minute)
	grants := []*coterie.Grant{
		must(client.Lock(ctx, name)), must(session.Acquire(ctx, name, 1)),
		must(session.Issue(ctx, name, "a", nil)), must(client.Claim(ctx, name)).Grant,
	}
	cancel()
	for i, grant := range grants {
		defer grant.Release()
		_, hasDeadline := grant.Context().Deadline()
		if value := grant.Context().Value(key{}); value != "trace" || hasDeadline || grant.Err() != nil {
			t.Errorf("grant %d: value %v, deadline %v, error %v", i, value, hasDeadline, grant.Err())
		}
	}
	session.Close()
	if cause := context.Cause(grants[1].Context()); cause != coterie.ErrClosed {
		t.Errorf("the cause is %v", cause)
	}
}

func TestAHandlerCanBeTestedWithoutACluster(t *testing.T) {
	if err := errors.Join((&coterie.Job{ID: 1}).Err(), (&coterie.Task{ID: "a"}).Err(), new(coterie.Grant).Err()); err != nil {
		t.Error(err)
	}
}

func TestWorkUnderAGrantAndItsCaller(t *testing.T) {
	client, name := setUp(t)
	lock := must(client.Lock(t.Context(), name))
	defer lock.Release()
	request, cancel := context.WithCancel(t.Context())
	first, stop := lock.WithContext(request)
	cancel()
	<-first.Done()
	stop()
	if !must(coterie.Call(t.Context(), client, api.CheckLock{Name: name, Token: lock.Token()})).Valid || lock.Err() != nil {
		t.Fatal("the cancellation has ended the grant")
	}
	second, stop := lock.WithContext(t.Context())
	defer stop()
	must(coterie.Call(t.Context(), client, api.RevokeLock{Name: name}))
	if <-second.Done(); !errors.Is(context.Cause(second), coterie.ErrLost) {
		t.Errorf("the cause is %v", context.Cause(second))
	}
}

// services returns a worker, a runner and a candidate with one handler.
func services(client *coterie.Client, name string, handle func(context.Context) error) []*coterie.Service {
	return []*coterie.Service{
		client.NewWorker(coterie.WorkerConfig{Tubes: []string{name}, Concurrency: 2},
			func(ctx context.Context, _ *coterie.Job) error { return handle(ctx) }),
		client.NewRunner(coterie.RunnerConfig{Pool: name},
			func(ctx context.Context, _ *coterie.Task) error { return handle(ctx) }),
		client.NewCandidate(coterie.CandidateConfig{Group: name},
			func(ctx context.Context, _ *coterie.Grant) error { return handle(ctx) }),
	}
}

// putWork puts a job and a task for these services, and returns the id of the job.
func putWork(t *testing.T, client *coterie.Client, name string) int64 {
	must(coterie.Call(t.Context(), client, api.PutTasks{Pool: name, Tasks: []api.TaskToPut{{ID: "a"}}}))
	return must(coterie.Call(t.Context(), client, api.PutJob{Tube: name, Body: "a"})).Job
}

func TestShutdownAndRunReturnAlthoughHandlersHang(t *testing.T) {
	t.Parallel()
	client, name := setUp(t)
	job := putWork(t, client, name)
	started, resume, ended := make(chan bool), make(chan bool), make(chan error)
	hang := func(context.Context) error { started <- true; <-resume; return nil }
	all := services(client, name, hang)
	for _, service := range all {
		go func() { ended <- service.Run(t.Context()) }()
		<-started
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		if err := service.Shutdown(ctx); err != context.DeadlineExceeded {
			t.Errorf("Shutdown returned %v", err)
		}
		cancel()
	}
	for range all {
		if err := <-ended; err == nil || !strings.Contains(err.Error(), "still in progress") {
			t.Errorf("Run returned %v", err)
		}
	}
	if _, err := client.Lock(t.Context(), "election/"+name, coterie.MaxWait(0)); !errors.Is(err, api.ErrLockHeld) {
		t.Errorf("the leader has resigned: %v", err)
	}
	getTask := api.GetTask{Pool: name, Task: "a"}
	if task := must(coterie.Call(t.Context(), client, getTask)); task.State != "held" {
		t.Errorf("the task is %s", task.State)
	}

	// They have kept their work. The job is done now; the task was interrupted, so it runs again.
	close(resume)
	for _, service := range all {
		service.Shutdown(t.Context())
	}
	_, jobErr := coterie.Call(t.Context(), client, api.GetJob{Job: job})
	task := must(coterie.Call(t.Context(), client, getTask))
	if !errors.Is(jobErr, api.ErrJobNotFound) || task.State != "free" || task.Failures != 0 {
		t.Errorf("job: %v, task: %+v", jobErr, task)
	}
}

func TestAScheduleIsPausedAndResumedAndKeepsItsJob(t *testing.T) {
	t.Parallel()
	client, name := setUp(t)
	const body = `{"to":["ann",{"cc":null}]}`
	job := api.ScheduleJob{Tube: name, Body: json.RawMessage(body), Group: "g"}
	start := time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)
	must(coterie.Call(t.Context(), client, api.SetSchedule{Name: name, Every: time.Hour, Start: start, Job: job}))
	for _, paused := range []bool{true, false} {
		must(coterie.Call(t.Context(), client, api.SetSchedule{Name: name, Paused: &paused}))
		set := must(coterie.Call(t.Context(), client, api.SetSchedule{Name: name, Job: api.ScheduleJob{Unset: []string{"group"}}}))
		if set.Paused != paused {
			t.Errorf("paused is %v; want %v", set.Paused, paused)
		}
	}
	ran := must(coterie.Call(t.Context(), client, api.RunSchedule{Name: name}))
	if put := must(coterie.Call(t.Context(), client, api.GetJob{Job: *ran.Job})); string(put.Body) != body || put.Group != "" {
		t.Errorf("the job has the body %s and the group %q", put.Body, put.Group)
	}
	must(coterie.Call(t.Context(), client, api.DeleteSchedule{Name: name}))
	if _, err := coterie.Call(t.Context(), client, api.GetSchedule{Name: name}); !errors.Is(err, api.ErrScheduleNotFound) {
		t.Errorf("after the delete: %v", err)
	}
}

// The conformance suite has the other ways to stop.
func TestACancelledRunWaitsForItsHandlers(t *testing.T) {
	client, name := setUp(t)
	job := putWork(t, client, name)
	isHeld := func() []bool {
		return []bool{
			must(coterie.Call(t.Context(), client, api.GetJob{Job: job})).State == "reserved",
			must(coterie.Call(t.Context(), client, api.GetTask{Pool: name, Task: "a"})).State == "held",
			must(coterie.Call(t.Context(), client, api.GetLock{Name: "election/" + name})).Mode != "",
		}
	}
	for i := range 3 {
		ctx, cancel := context.WithCancel(t.Context())
		var wasHeld bool
		err := services(client, name, func(ctx context.Context) error {
			cancel()
			<-ctx.Done()
			wasHeld = isHeld()[i]
			return ctx.Err()
		})[i].Run(ctx)
		if err != nil || !wasHeld || isHeld()[i] {
			t.Errorf("service %d: Run returned %v; held before: %v, now: %v", i, err, wasHeld, isHeld())
		}
	}
}

func TestRawBodiesArriveUnchanged(t *testing.T) {
	client, tube := setUp(t)
	bodies := make(chan string)
	go client.NewWorker(coterie.WorkerConfig{Tubes: []string{tube}}, func(_ context.Context, job *coterie.Job) error {
		bodies <- string(job.Body)
		return nil
	}).Run(t.Context())
	small := "{\"z\": 12345678901234567.89,\n \"a\": [1e20, \"<&\\u00e9\"]}"
	// The large one is sent over HTTP.
	for _, body := range []string{small, "[" + strings.Repeat(small+", ", 300) + "1]"} {
		put := api.PutJob{Tube: tube, Body: json.RawMessage(body)}
		must(coterie.Call(t.Context(), client, put))
		must(client.PutMany(t.Context(), []api.PutJob{{Tube: tube, Body: api.Payload(body)}}))
		must(coterie.Call(t.Context(), client, api.RunBatch{Commands: []api.BatchCommand{api.Batched(put)}}))
		for i := range 3 {
			if got := <-bodies; got != body {
				t.Errorf("put %d: got %.100s", i, got)
			}
		}
	}
}

func TestCloseKeepsTheLockOfAHandlerThatHangs(t *testing.T) {
	t.Parallel()
	other, name := setUp(t)
	client := must(coterie.New(coterie.Config{TTL: 10 * time.Minute}))
	locked := make(chan *coterie.Grant)
	putWork(t, other, name)
	go client.NewWorker(coterie.WorkerConfig{Tubes: []string{name}}, func(ctx context.Context, _ *coterie.Job) error {
		grant := must(client.Lock(ctx, name))
		defer grant.Release()
		locked <- grant
		<-t.Context().Done()
		return nil
	}).Run(t.Context())
	grant := <-locked
	if err := client.Close(); err == nil || !errors.Is(grant.Err(), coterie.ErrClosed) {
		t.Errorf("Close: %v, grant: %v", err, grant.Err())
	}
	if _, err := other.Lock(t.Context(), name, coterie.MaxWait(0)); !errors.Is(err, api.ErrLockHeld) {
		t.Errorf("the lock was released: %v", err)
	}
}
