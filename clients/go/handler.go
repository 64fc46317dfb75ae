package coterie

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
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
	byStop                // also by the cancel of a job
	byLimit
	byLoss
)

// An ending describes how the call of a handler has ended.
type ending struct {
	reason reason
	// err is errStillRunning, or the result of the handler. Its methods may panic, so do not call them,
	// not even through [errors.Is].
	err error
	// verdict stands for err: nil, a [PostponeError], or a failure.
	verdict error
	// isOrderly means that err is expected from a handler whose context was cancelled.
	isOrderly bool
}

// A failure is an error of a handler, as plain data.
type failure struct {
	kind, message, stack string
	isPermanent          bool
}

func (f failure) Error() string { return f.message }

// examine sets the verdict. It is the only code that calls the methods of a handler's error.
func (e *ending) examine(ctx context.Context) {
	if e.isOrderly = e.err == nil; e.isOrderly {
		return
	}
	f := failure{kind: fmt.Sprintf("%T", e.err)}
	if permanent, ok := e.err.(PermanentError); ok {
		f.kind, f.isPermanent = fmt.Sprintf("%T", permanent.error), true
	}
	defer func() {
		if recover() != nil {
			f.message = fmt.Sprintf("a method of the handler's error has panicked; check for a nil %s", f.kind)
			e.verdict = f
		}
	}()
	if later := (PostponeError{}); errors.As(e.err, &later) {
		e.verdict, e.isOrderly = later, true
		return
	}
	if panicked, ok := e.err.(panicError); ok {
		f.stack = string(panicked.stack)
	}
	f.message, f.isPermanent = e.err.Error(), errors.As(e.err, new(PermanentError))
	e.verdict, e.isOrderly = f, isAny(e.err, context.Canceled, ctx.Err(), context.Cause(ctx), ErrLost, ErrClosed)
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
			return ending{reason: notInterrupted, err: err}
		case cause == late:
			return ending{reason: byLimit, err: err}
		case errors.Is(cause, ErrLost):
			return ending{reason: byLoss, err: err}
		}
		return ending{reason: byStop, err: err}
	}
	if early := end(context.Canceled); early.reason != notInterrupted {
		early.examine(work.ctx)
		return early
	}
	ended := make(chan ending, 1)
	stopAwaiting := s.await(name)
	defer stopAwaiting()
	go func() {
		err := errors.New("the handler has called runtime.Goexit")
		defer func() {
			if value := recover(); value != nil {
				err = panicError{value, debug.Stack()}
			}
			e := end(err)
			e.examine(work.ctx)
			ended <- e
		}()
		err = handle(work.ctx)
	}()
	for {
		select {
		case e := <-ended:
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

// logUncounted logs an error of a handler that does not count as a failure, and so would leave no trace.
func (s *Service) logUncounted(name string, e ending) {
	if !e.isOrderly {
		s.client.config.Logger.Error("coterie: a handler has failed after a stop, a cancel or a loss, which is not counted", "work", name, "error", e.verdict)
	}
}

// await lists a handler until stop is called. A failed service ends when only blocked handlers are left.
func (s *Service) await(name string) (stop func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.awaited[&name] = struct{}{}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if delete(s.awaited, &name); len(s.awaited) == 0 && s.failure.Load() != nil {
			s.interrupt()
		}
	}
}

// awaitedNames returns the work of the handlers in progress that are not blocked.
func (s *Service) awaitedNames() (names []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name := range s.awaited {
		names = append(names, *name)
	}
	slices.Sort(names)
	return names
}

func errLate(limit time.Duration) error {
	return fmt.Errorf("not finished after %v: %w", limit, context.DeadlineExceeded)
}
