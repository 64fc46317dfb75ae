package coterie

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
	"time"
)

const (
	// blockedAfter is how long a handler may continue after its time limit, before its service fails.
	blockedAfter = time.Minute
	// handoverDelay is the time for the process to end, if a handler still runs after Close.
	handoverDelay = 10 * time.Second
)

// A reason is why a handler was first interrupted.
type reason int

const (
	notInterrupted reason = iota
	byStop
	byLimit
	byLoss
)

// An ending describes how the call of a handler has ended.
type ending struct {
	reason reason
	err    error // errStillRunning, or the result of the handler
}

// errStillRunning means that Close has stopped waiting for a handler.
var errStillRunning = errors.New("it still ran when its client was closed")

type panicError struct {
	value any
	stack []byte
}

func (e panicError) Error() string { return fmt.Sprintf("panic: %v\n\n%s", e.value, e.stack) }

// call runs a handler in a goroutine, and returns when its grant may be released. The end of ctx, the
// time limit (0: none) and a loss only cancel the handler's context, whose cause keeps the first reason.
func (s *Service) call(ctx context.Context, name string, work *held, limit time.Duration, handle func(context.Context) error) ending {
	c := s.client
	defer context.AfterFunc(ctx, func() { work.cancel(context.Cause(ctx)) })()
	var late error
	var blocked <-chan time.Time
	if limit > 0 {
		var cancel context.CancelFunc
		late = errLate(limit)
		work.ctx, cancel = context.WithTimeoutCause(work.ctx, limit, late)
		defer cancel()
		blocked = time.After(max(limit+blockedAfter, limit)) // the sum can overflow
	}
	end := func(err error) ending {
		// The handler may notice its deadline or a stop before its context does.
		if deadline, ok := work.ctx.Deadline(); ok && time.Until(deadline) <= 0 {
			<-work.ctx.Done()
		}
		switch cause := cmp.Or(work.Err(), ctx.Err(), c.closing.Err()); {
		case cause == nil:
			return ending{notInterrupted, err}
		case cause == late:
			return ending{byLimit, err}
		case errors.Is(cause, ErrLost):
			return ending{byLoss, err}
		}
		return ending{byStop, err}
	}
	if early := end(context.Canceled); early.reason != notInterrupted {
		return early
	}
	ended := make(chan ending, 1)
	stopAwaiting := s.await()
	defer stopAwaiting()
	go func() {
		err := errors.New("the handler has called runtime.Goexit")
		defer func() {
			if value := recover(); value != nil {
				err = panicError{value, debug.Stack()}
			}
			ended <- end(err)
		}()
		err = handle(work.ctx)
	}()
	for {
		select {
		case e := <-ended:
			// Such an error does not count as a failure, so it would leave no trace.
			if (e.reason == byStop || e.reason == byLoss) && !isOrderly(work.ctx, e.err) {
				c.config.Logger.Error("coterie: a handler has failed after its interruption", "work", name, "error", e.err)
			}
			return e
		case <-blocked:
			err := fmt.Errorf("coterie: %s is blocked %v after MaxRunTime; restart the process", name, blockedAfter)
			c.config.Logger.Error("coterie: a service is stopping", "error", err)
			s.failure.CompareAndSwap(nil, &err)
			s.stopAccepting()
			stopAwaiting()
		case <-c.handingOver.Done():
			c.config.Logger.Warn("coterie: a handler still runs after Close; end the process", "work", name)
			e := end(errStillRunning)
			if e.reason == byLoss {
				// The cluster does not delay the release of a revoked grant, so let it expire.
				<-c.ctx.Done()
			}
			return e
		}
	}
}

// isOrderly reports whether err is an expected result of a handler whose context was cancelled.
func isOrderly(ctx context.Context, err error) bool {
	return err == nil || errors.As(err, new(PostponeError)) || isAny(err, context.Canceled, context.Cause(ctx), ErrLost, ErrClosed)
}

// await counts a handler until stop is called. A failed service ends when only blocked handlers are left.
func (s *Service) await() (stop func()) {
	s.awaited.Add(1)
	return sync.OnceFunc(func() {
		if s.awaited.Add(-1) == 0 && s.failure.Load() != nil {
			s.interrupt()
		}
	})
}

func errLate(limit time.Duration) error {
	return fmt.Errorf("not finished after %v: %w", limit, context.DeadlineExceeded)
}
