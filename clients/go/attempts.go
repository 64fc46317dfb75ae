package coterie

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"coterie/api"
)

// abandonAfter is how long a handler may continue after its time limit.
const abandonAfter = 5 * time.Second

// Permanent wraps the error of a handler, so that its job or task is given up now.
func Permanent(err error) error {
	if err == nil {
		return nil
	}
	return PermanentError{err}
}

// A PermanentError is the result of [Permanent].
type PermanentError struct{ error }

// Unwrap returns the error of the handler.
func (e PermanentError) Unwrap() error { return e.error }

func isPermanent(err error) bool { return errors.As(err, new(PermanentError)) }

// Postpone returns the error with which a handler asks for another attempt after a delay. This does
// not count as a failure.
func Postpone(delay time.Duration) error { return PostponeError{delay} }

// A PostponeError is the result of [Postpone].
type PostponeError struct{ Delay time.Duration }

func (e PostponeError) Error() string { return fmt.Sprintf("postponed by %v", e.Delay) }

// errInterrupted is the outcome of an attempt that has stopped as it was told to.
var errInterrupted = Postpone(0)

type panicError struct {
	value any
	stack []byte
}

func (e panicError) Error() string { return fmt.Sprintf("panic: %v\n\n%s", e.value, e.stack) }

// handlers calls the handler of a worker or a runner.
type handlers struct {
	concurrency int
	maxRunTime  time.Duration
	fail        func(error) // ends the service
	ended       signal      // a slot may be free

	mu sync.Mutex
	// abandoned has the names of the attempts that are over, but whose handlers still take slots.
	abandoned []string
}

// newAttemptService returns a worker or a runner.
func (c *Client) newAttemptService(concurrency int, maxRunTime time.Duration, run func(ctx, accepting context.Context, h *handlers) error) *Service {
	h := &handlers{concurrency: max(concurrency, 1), maxRunTime: maxRunTime, ended: newSignal()}
	s := c.newService(func(ctx, accepting context.Context) error {
		if concurrency < 0 || maxRunTime < 0 {
			return errors.New("coterie: negative Concurrency or MaxRunTime; use 0 for the default")
		}
		return run(ctx, accepting, h)
	})
	h.fail = s.abort
	return s
}

// free returns the number of free slots, if this many attempts are in progress.
func (h *handlers) free(running int) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return max(h.concurrency-running-len(h.abandoned), 0)
}

// call runs an attempt, and returns its outcome: nil, a [PostponeError], or a failure. If the work
// may be endless, a handler that returns nil after it was told to stop has not succeeded.
func (h *handlers) call(ctx context.Context, name string, work *held, mayBeEndless bool, handle func(context.Context) error) error {
	defer work.cancelWith(ctx)()
	if work.Err() != nil {
		return errInterrupted
	}
	h.mu.Lock()
	isBlocked := slices.Contains(h.abandoned, name)
	h.mu.Unlock()
	if isBlocked {
		// It would block one slot after the other.
		return errors.New("an earlier attempt has not returned")
	}
	var late error
	var overdue <-chan time.Time
	if h.maxRunTime > 0 {
		var cancel context.CancelFunc
		late = fmt.Errorf("not finished after %v: %w", h.maxRunTime, context.DeadlineExceeded)
		work.ctx, cancel = context.WithTimeoutCause(work.ctx, h.maxRunTime, late)
		defer cancel()
		overdue = time.After(max(h.maxRunTime+abandonAfter, h.maxRunTime)) // the sum can overflow
	}
	outcome := make(chan error)
	go func() {
		err := errors.New("the handler has called runtime.Goexit")
		defer func() {
			if value := recover(); value != nil {
				err = panicError{value, debug.Stack()}
			}
			outcome <- err
		}()
		err = handle(work.ctx)
		if deadline, _ := work.ctx.Deadline(); late != nil && time.Until(deadline) <= 0 {
			<-work.ctx.Done() // the handler may have noticed the deadline first
		}
		switch stop := work.Err(); {
		case err == nil && !mayBeEndless, errors.As(err, new(PostponeError)):
		case stop != nil && stop == late:
			err = fmt.Errorf("%w; the handler returned: %v", late, err)
		case stop != nil, ctx.Err() != nil:
			err = errInterrupted
		}
	}()
	select {
	case err := <-outcome:
		return err
	case <-overdue:
		h.abandon(name, outcome)
		return late
	}
}

// abandon keeps the slot of a handler until it returns. If no other slot is left, the service ends.
func (h *handlers) abandon(name string, outcome <-chan error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.abandoned = append(h.abandoned, name); len(h.abandoned) >= h.concurrency {
		h.fail(fmt.Errorf("coterie: all handlers hang after MaxRunTime: %v; restart the process", h.abandoned))
	}
	go func() {
		<-outcome
		h.mu.Lock()
		defer h.mu.Unlock()
		i := slices.Index(h.abandoned, name)
		h.abandoned = slices.Delete(h.abandoned, i, i+1)
		h.ended.send()
	}()
}

// describe returns an error as the cluster stores it.
func (c *Client) describe(err error) *api.AttemptError {
	if permanent, ok := err.(PermanentError); ok {
		err = permanent.error
	}
	return &api.AttemptError{Type: fmt.Sprintf("%T", err), Message: fmt.Sprintf("%.1000s", err), Worker: c.config.Name}
}
