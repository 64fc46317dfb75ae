package coterie

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync/atomic"
	"time"

	"coterie/api"
)

// retryPause is the pause of a service after a failed request or a lost session.
const retryPause = 500 * time.Millisecond

// A Service calls a function in the background of a program: for jobs ([Client.NewWorker]), for
// tasks ([Client.NewRunner]), or while it leads a group ([Client.NewCandidate]). It continues
// through outages of the cluster.
type Service struct {
	client *Client
	// run takes new work until accepting is done, and cancels its handlers when ctx is done.
	run func(ctx, accepting context.Context) error

	isStarted            atomic.Bool
	accepting, running   context.Context
	stopAccepting, abort context.CancelFunc
	done                 chan struct{}
}

func (c *Client) newService(run func(ctx, accepting context.Context) error) *Service {
	s := &Service{client: c, run: run, done: make(chan struct{})}
	s.accepting, s.stopAccepting = context.WithCancel(context.Background())
	s.running, s.abort = context.WithCancel(context.Background())
	return s
}

// refuseNegative is the run function of a service with an invalid configuration.
func refuseNegative(_, _ context.Context) error {
	return errors.New("coterie: negative Concurrency or Retries.Delay; use 0 for the default")
}

// Run runs the service until ctx is done, [Service.Shutdown] is called, or the client is closed.
// It returns when all handlers have returned. Their contexts have the values of ctx, and are
// cancelled with it. A service runs only once.
//
// Run returns nil if it was stopped, [ErrClosed] if the client was closed, or a refusal that
// retries cannot solve, such as [api.ErrForbidden].
func (s *Service) Run(ctx context.Context) error {
	if s.isStarted.Swap(true) {
		return errors.New("coterie: the service was already run; create another one")
	}
	defer close(s.done)
	if !s.client.services.enter() {
		return ErrClosed
	}
	defer s.client.services.leave()
	ctx, cancel := either(ctx, s.client.closing)
	defer cancel()
	ctx, cancel = either(ctx, s.running)
	defer cancel()
	accepting, cancel := either(ctx, s.accepting)
	defer cancel()
	return cmp.Or(s.run(ctx, accepting), context.Cause(s.client.closing))
}

// Shutdown stops the service gracefully: it takes no new work, and waits for the handlers in
// progress. If ctx is done first, it cancels their contexts, still waits for them, and returns the
// error of ctx.
func (s *Service) Shutdown(ctx context.Context) error {
	s.stopAccepting()
	if !s.isStarted.Load() {
		return nil
	}
	select {
	case <-s.done:
		return nil
	case <-ctx.Done():
		s.abort()
		<-s.done
		return ctx.Err()
	}
}

// pauseAfter prepares a service for its next request after err. It returns err if there is no
// point in another one.
func (c *Client) pauseAfter(ctx context.Context, err error) error {
	if ctx.Err() != nil || errors.Is(err, ErrClosed) {
		return nil
	}
	if problem, ok := asError(err); ok && problem.Code != "" && !problem.Retryable &&
		problem.Status < 500 && !errors.Is(err, ErrLost) {
		return err
	}
	if err != nil && !errors.Is(err, ErrLost) { // a loss is logged when it happens
		c.config.Logger.Warn("coterie: a request has failed; trying again", "error", err)
	}
	sleep(ctx, retryPause)
	return nil
}

// inSessions calls use with a new session, again and again, until it reports that it is done.
func (c *Client) inSessions(accepting context.Context, ttl time.Duration, use func(*Session) (isDone bool, err error)) error {
	once := func() (bool, error) {
		s, err := c.openSession(accepting, sessionSpec{context.WithoutCancel(accepting), ttl, true})
		if err != nil {
			return false, err
		}
		defer s.Close()
		return use(s)
	}
	for accepting.Err() == nil {
		isDone, err := once()
		if isDone {
			return err
		}
		if err := c.pauseAfter(accepting, err); err != nil {
			return err
		}
	}
	return nil
}

// linger returns a context that is done a short time after ctx, for requests that clean up.
func linger(ctx context.Context) (context.Context, context.CancelFunc) {
	later, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { sleep(later, closeTimeout); cancel() })
	return later, func() { stop(); cancel() }
}

// cancelWith cancels the work when ctx is done, until stop is called. The lease is still renewed.
func (h held) cancelWith(ctx context.Context) (stop func() bool) {
	if ctx.Err() != nil {
		h.cancel(context.Cause(ctx))
	}
	return context.AfterFunc(ctx, func() { h.cancel(context.Cause(ctx)) })
}

// Retries configures what happens when the handler of a job or a task fails.
type Retries struct {
	// Delay is the longest pause after the first failure. It doubles with each further one, up to an
	// hour for jobs and five minutes for tasks. The default is a second.
	Delay time.Duration
	// MaxFailures is the number of failed attempts after which there is no further one. The default
	// is 25; a negative number means no limit.
	MaxFailures int64
}

func (r Retries) isExhausted(failures int64) bool {
	return r.MaxFailures >= 0 && failures >= cmp.Or(r.MaxFailures, 25)
}

func (r Retries) delay(earlierFailures int64, longest time.Duration) time.Duration {
	return backoff(cmp.Or(r.Delay, time.Second), longest, earlierFailures)
}

// Permanent wraps the error of a handler, so that its job or task is not attempted again.
func Permanent(err error) error {
	if err == nil {
		return nil
	}
	return permanentError{err}
}

type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

func isPermanent(err error) bool { return errors.As(err, new(permanentError)) }

type panicError struct {
	value any
	stack []byte
}

func (e panicError) Error() string { return fmt.Sprintf("panic: %v\n\n%s", e.value, e.stack) }

// errInterrupted is the outcome of an attempt that was told to stop. It has neither succeeded nor
// failed, whatever its handler returns: handlers often return nil when their context is done.
var errInterrupted = errors.New("interrupted")

// attempt calls a handler, and turns a panic or [runtime.Goexit] into an error.
func (h held) attempt(ctx context.Context, handle func(context.Context) error) error {
	defer h.cancelWith(ctx)()
	if h.Err() != nil {
		return errInterrupted
	}
	outcome := make(chan error)
	go func() {
		err := errors.New("the handler has called runtime.Goexit")
		defer func() {
			if value := recover(); value != nil {
				err = panicError{value, debug.Stack()}
			} else if h.Err() != nil || ctx.Err() != nil {
				err = errInterrupted
			}
			outcome <- err
		}()
		err = handle(h.ctx)
	}()
	return <-outcome
}

// describe returns an error as the cluster stores it.
func (c *Client) describe(err error) *api.AttemptError {
	if permanent, ok := err.(permanentError); ok {
		err = permanent.error
	}
	return &api.AttemptError{Type: fmt.Sprintf("%T", err), Message: fmt.Sprintf("%.1000s", err), Worker: c.config.Name}
}
