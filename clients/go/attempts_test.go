//go:build go1.26

package coterie

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"coterie/api"
)

func offlineClient(t *testing.T) *Client {
	c, err := New(Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func newWork() *held {
	ctx := context.Background()
	return new(newLease(ctx, "test", term{time.Now(), 24 * time.Hour}, nil).hold(ctx))
}

// The conformance suite checks what the cluster then gets.
func TestTheFirstInterruptionDecidesTheOutcome(t *testing.T) {
	events := []string{"shutdown", "cancel", "limit", "loss"}
	for _, kind := range []struct {
		name                  string
		end                   func(*testing.T) error
		afterLimit, otherwise string
	}{
		{"returns", func(*testing.T) error { return nil }, "done", "done"},
		{"endless", func(*testing.T) error { return nil }, "failed", "again"},
		{"fails", func(*testing.T) error { return errors.New("no") }, "failed", "again"},
		{"panics", func(*testing.T) error { panic("no") }, "failed", "again"},
		{"nil pointer", func(*testing.T) error { return (*fs.PathError)(nil) }, "failed", "again"},
		{"gives up", func(*testing.T) error { return Permanent(errors.New("no")) }, "given up", "given up"},
		{"wraps its interruption", func(*testing.T) error { return Permanent(context.Canceled) }, "failed", "again"},
		{"exits", func(*testing.T) error { runtime.Goexit(); return nil }, "failed", "again"},
		{"hangs", func(t *testing.T) error { <-t.Context().Done(); return nil }, "handover, failed: true", "handover, failed: false"},
	} {
		for _, first := range events {
			want := kind.otherwise
			if first == "limit" {
				want = kind.afterLimit
			}
			for _, second := range events {
				synctest.Test(t, func(t *testing.T) {
					if got := outcomeAfter(t, kind.name == "endless", kind.end, first, second); got != want {
						t.Errorf("%s after %s and %s: got %q; want %q", kind.name, first, second, got, want)
					}
				})
			}
		}
	}
}

// outcomeAfter runs a handler that calls end after the events, and closes the client.
func outcomeAfter(t *testing.T, mayBeEndless bool, end func(*testing.T) error, events ...string) string {
	client, work := offlineClient(t), newWork()
	resume, outcomes, ended := make(chan bool), make(chan error, 1), make(chan error)
	service := client.newAttemptService(1, time.Hour, func(ctx, _ context.Context, h *handlers) error {
		outcomes <- h.attempt(ctx, "job", work, mayBeEndless, func(context.Context) error { <-resume; return end(t) })
		return nil
	})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go func() { ended <- service.Run(ctx) }()
	synctest.Wait()
	for _, event := range events {
		switch event {
		case "shutdown":
			grace, cancel := context.WithTimeout(t.Context(), time.Second)
			service.Shutdown(grace)
			cancel()
		case "cancel":
			cancel()
		case "limit":
			time.Sleep(time.Hour)
		case "loss":
			work.lease.cancel(ErrLost)
		}
		if time.Sleep(10 * time.Second); work.Err() == nil || len(outcomes) > 0 {
			t.Errorf("%v: the handler was not interrupted, or its attempt has ended", events)
		}
	}
	close(resume)
	client.Close()
	<-ended
	switch outcome := (<-outcomes).(type) {
	case nil:
		return "done"
	case PostponeError:
		return "again"
	case handover:
		return fmt.Sprint("handover, failed: ", outcome.failure != nil)
	case failure:
		if outcome.isPermanent {
			return "given up"
		}
	}
	return "failed"
}

func TestOnlyOwnErrorsOfAnInterruptedHandlerAreLogged(t *testing.T) {
	for _, cause := range []error{context.Canceled, ErrLost} {
		for i, kind := range []struct {
			end      func(context.Context) error
			isLogged bool
		}{
			{func(context.Context) error { panic("no") }, true},
			{func(context.Context) error { return errors.New("no") }, true},
			{func(context.Context) error { return Postpone(time.Second) }, false},
			{context.Context.Err, false},
			{context.Cause, false},
		} {
			var log strings.Builder
			client, work := offlineClient(t), newWork()
			client.config.Logger = slog.New(slog.NewTextHandler(&log, nil))
			(&handlers{Service: client.newService(nil)}).attempt(t.Context(), "job", work, false, func(ctx context.Context) error {
				work.cancel(cause)
				return kind.end(ctx)
			})
			if (log.Len() > 0) != kind.isLogged {
				t.Errorf("handler %d after %v: the log is %q", i, cause, log.String())
			}
		}
	}
}

func TestABlockedHandlerLetsTheOthersFinish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		outcome := make(chan error, 1)
		err := offlineClient(t).newAttemptService(2, time.Hour, func(ctx, accepting context.Context, h *handlers) error {
			time.AfterFunc(time.Hour, func() {
				outcome <- h.attempt(ctx, "job 2", newWork(), false, func(ctx context.Context) error {
					<-accepting.Done()
					time.Sleep(time.Minute)
					return ctx.Err()
				})
			})
			return h.attempt(ctx, "job 1", newWork(), false, func(context.Context) error { <-t.Context().Done(); return nil })
		}).Run(t.Context())
		if !strings.Contains(fmt.Sprint(err), "job 1 is blocked") || len(outcome) == 0 || <-outcome != nil {
			t.Errorf("Run returned %v, or the other handler has not finished", err)
		}
	})
}

// A handler that passes the deadline to a socket has its own timer, which may fire before that of the context.
func TestAnEndlessHandlerThatReturnsAtItsDeadlineHasNotSucceeded(t *testing.T) {
	for range 200 {
		synctest.Test(t, func(t *testing.T) {
			h := handlers{Service: offlineClient(t).newService(nil), maxRunTime: time.Second}
			err := h.attempt(t.Context(), "task", newWork(), true, func(ctx context.Context) error {
				deadline, _ := ctx.Deadline()
				time.Sleep(time.Until(deadline))
				return nil
			})
			if !strings.Contains(fmt.Sprint(err), "not finished after 1s") {
				t.Fatalf("the outcome is %v", err)
			}
		})
	}
}

func TestAnErrorShortlyBeforeAStopIsNotCounted(t *testing.T) {
	for stopAfter, isCounted := range map[time.Duration]bool{-time.Second: false, stopWait - 1: false, stopWait + 1: true} {
		synctest.Test(t, func(t *testing.T) {
			h := &handlers{Service: offlineClient(t).newService(nil), concurrency: 1, ended: newSignal()}
			time.AfterFunc(time.Minute+stopAfter, func() {
				if free := h.free(1); (free == 1) != (stopAfter == stopWait-1) {
					t.Errorf("%d attempts may start after %v", free, stopAfter)
				}
				h.Shutdown(t.Context())
			})
			outcome := h.attempt(t.Context(), "job", newWork(), false, func(context.Context) error {
				time.Sleep(time.Minute)
				return errors.New("signal: terminated")
			})
			if time.Sleep(time.Second); (outcome != errInterrupted) != isCounted {
				t.Errorf("with a stop after %v, the outcome is %v", stopAfter, outcome)
			}
		})
	}
}

// A faulty error or result panics in one of its methods.
type faulty string

func (f faulty) panicIn(method faulty) {
	if f == method {
		panic(f)
	}
}

func (f faulty) Error() string                { f.panicIn("Error"); return "faulty" }
func (f faulty) Unwrap() error                { f.panicIn("Unwrap"); return nil }
func (f faulty) Is(error) bool                { f.panicIn("Is"); return false }
func (f faulty) As(any) bool                  { f.panicIn("As"); return false }
func (f faulty) LogValue() slog.Value         { panic(f) }
func (f faulty) MarshalJSON() ([]byte, error) { panic(f) }

func TestAWorkerSurvivesTheMethodsOfErrorsAndResults(t *testing.T) {
	for _, err := range []error{nil, (*fs.PathError)(nil), faulty("Error"), faulty("Unwrap"), faulty("Is"), faulty("As"),
		Permanent((*fs.PathError)(nil)), fmt.Errorf("wrapped: %w", faulty("Unwrap"))} {
		want := "/v1/jobs/1/release"
		if _, ok := err.(PermanentError); ok {
			want = "/v1/jobs/1/fail"
		} else if err == nil {
			want = "/v1/tubes/t/jobs/delete"
		}
		synctest.Test(t, func(t *testing.T) {
			c, requests := clientWithOneJob(t)
			go c.NewWorker(WorkerConfig{Tubes: []string{"t"}}, func(_ context.Context, job *Job) error {
				job.Result = faulty("")
				return err
			}).Run(t.Context())
			if got := <-requests; got != want {
				t.Errorf("after %T, the request is %s; want %s", err, got, want)
			}
		})
	}
}

func TestAHandlerCanPutAJobDuringClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, requests := clientWithOneJob(t)
		go c.NewWorker(WorkerConfig{Tubes: []string{"t"}}, func(ctx context.Context, _ *Job) error {
			<-ctx.Done()
			if _, err := Call(ctx, c, api.PutJob{Tube: "a"}); fmt.Sprint(err) != "coterie: closed: the request was not sent" {
				t.Errorf("with the cancelled context: %v", err)
			}
			_, err := Call(context.WithoutCancel(ctx), c, api.PutJob{Tube: "b"})
			return err
		}).Run(t.Context())
		time.Sleep(time.Second)
		if err := c.Close(); err != nil || len(requests) != 2 || <-requests != "/v1/tubes/b/jobs" {
			t.Errorf("Close returned %v, or the job was not put", err)
		}
	})
}

func TestAnOutcomeIsRepeatedWithOneKeyForHours(t *testing.T) {
	for _, outcome := range []error{nil, errors.New("no"), Postpone(time.Second)} {
		synctest.Test(t, func(t *testing.T) {
			began, keys, isStored := time.Now(), map[string]bool{}, false
			c := clientWithOneJobAnd(t, func(request *http.Request) (int, string) {
				keys[request.Header.Get("Idempotency-Key")] = true
				if isStored = time.Since(began) > 2*time.Hour; !isStored {
					return http.StatusServiceUnavailable, `{"code": "no_leader", "retryable": true, "definite": false}`
				}
				return http.StatusOK, "{}"
			})
			worker := c.NewWorker(WorkerConfig{Tubes: []string{"t"}}, func(context.Context, *Job) error { return outcome })
			go worker.Run(t.Context())
			time.Sleep(time.Second)
			grace, cancel := context.WithTimeout(t.Context(), 3*time.Hour)
			defer cancel()
			if worker.Shutdown(grace); !isStored || len(keys) != 1 {
				t.Errorf("after %v: stored: %v; keys: %v", outcome, isStored, keys)
			}
		})
	}
}

func TestAShutdownWithoutADeadlineWaitsForHandlersButNotForAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clientWithOneJobAnd(t, func(request *http.Request) (int, string) {
			if strings.HasSuffix(request.URL.Path, "/touch") {
				return http.StatusOK, `{"expires_in_ms": 60000}`
			}
			return http.StatusServiceUnavailable, `{"code": "no_leader", "retryable": true, "definite": false}`
		})
		var log strings.Builder
		c.config.Logger = slog.New(slog.NewTextHandler(&log, nil))
		var hasFinished, hasEnded atomic.Bool
		worker := c.NewWorker(WorkerConfig{Tubes: []string{"t"}}, func(ctx context.Context, _ *Job) error {
			hasFinished.Store(sleep(ctx, time.Hour))
			return nil
		})
		go func() { worker.Run(t.Context()); hasEnded.Store(true) }()
		time.Sleep(time.Second)
		shutdown := make(chan error, 1)
		go func() { shutdown <- worker.Shutdown(t.Context()) }()
		if time.Sleep(time.Hour + 20*time.Second); !hasFinished.Load() || hasEnded.Load() {
			t.Fatal("the handler was interrupted, or its outcome was not repeated")
		}
		if time.Sleep(10 * time.Second); !hasEnded.Load() {
			t.Fatal("the worker still waits for the cluster")
		}
		if err := <-shutdown; !errors.Is(err, ErrUnavailable) {
			t.Errorf("got %v", err)
		}
		if c.Close(); !strings.Contains(log.String(), `waits for its handlers" work="[job `) {
			t.Errorf("log: %s", &log)
		}
	})
}

func TestARestoredClusterEndsTheRepeatsOfAnOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clientWithOneJobAnd(t, func(*http.Request) (int, string) {
			return http.StatusConflict, `{"code": "wrong_cluster", "definite": true}`
		})
		worker := c.NewWorker(WorkerConfig{Tubes: []string{"t"}}, func(context.Context, *Job) error { return Postpone(0) })
		go worker.Run(t.Context())
		time.Sleep(time.Second)
		grace, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := worker.Shutdown(grace); err != nil {
			t.Error(err)
		}
	})
}

// clientWithOneJob returns a client whose first reserve gets a job, and the paths of its other writes.
func clientWithOneJob(t *testing.T) (*Client, chan string) {
	requests := make(chan string, 10)
	return clientWithOneJobAnd(t, func(request *http.Request) (int, string) {
		requests <- request.URL.Path
		return http.StatusOK, "{}"
	}), requests
}

// clientWithOneJobAnd returns a client whose first reserve gets a job, and whose other writes go to node.
func clientWithOneJobAnd(t *testing.T, node fakeNode) *Client {
	var isReserved atomic.Bool
	return clientOf(t, func(request *http.Request) (int, string) {
		if request.Method == http.MethodGet {
			return http.StatusNotFound, ""
		} else if request.URL.Path != "/v1/reserve" {
			return node(request)
		} else if !isReserved.Swap(true) {
			return http.StatusOK, `{"jobs": [{"job": 1, "tube": "t", "token": 2, "ttr_ms": 60000, "keep_ms": 1}]}`
		} else {
			sleep(request.Context(), time.Second)
		}
		return http.StatusOK, "{}"
	})
}

func TestTheDeletesOfOneMomentAreOneRequestForEachTube(t *testing.T) {
	done := append(slices.Repeat([]doneJob{{tube: "a"}}, 130), doneJob{tube: "b"}, doneJob{tube: "b"}, doneJob{tube: "b", result: []byte("1")})
	var got []string
	for _, jobs := range deleteRequests(done) {
		got = append(got, fmt.Sprint(jobs[0].tube, len(jobs), string(jobs[0].result)))
	}
	if slices.Sort(got); fmt.Sprint(got) != "[a100 a30 b11 b2]" {
		t.Error(got)
	}
}

func TestAWriteWaitsOnlyShortlyForItsOtherOperations(t *testing.T) {
	for _, count := range []int{1, 2} {
		synctest.Test(t, func(t *testing.T) {
			c, began := offlineClient(t), time.Now()
			ch := &channel{transport: c.transport, link: &link{ctx: c.ctx}, queued: newSignal(), pending: map[int64]chan *reply{}}
			together := inOneWrite(2)
			for range count {
				go ch.exchange(together(t.Context()), message{}, time.Hour)
				synctest.Wait()
			}
			<-ch.queued
			if waited := time.Since(began); len(ch.queue) != count || (waited == sharedWriteWait) != (count == 1) {
				t.Errorf("%d of 2 operations: %d are written after %v", count, len(ch.queue), waited)
			}
		})
	}
}
