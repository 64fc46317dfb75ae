//go:build go1.26

package coterie

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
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
			client.newService(nil).call(t.Context(), "job", work, 0, func(ctx context.Context) error {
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
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Fatalf("the outcome is %v", err)
			}
		})
	}
}
