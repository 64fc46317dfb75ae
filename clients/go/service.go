package coterie

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// retryPause is the pause of a service after a failed request or a lost session.
	retryPause = 500 * time.Millisecond
	// outcomeGrace is how long a Shutdown without a deadline waits for the cluster after the last handler.
	outcomeGrace = 25 * time.Second
)

// A Service calls a function in the background of a program: for jobs ([Client.NewWorker]), for
// tasks ([Client.NewRunner]), or while it leads a group ([Client.NewCandidate]). It continues
// through outages of the cluster, and waits for the replacement of an expired [Config.Token].
type Service struct {
	client *Client
	// run takes new work until accepting is done, and cancels its handlers when ctx is done.
	run func(ctx, accepting context.Context, s *Service) error

	isStarted atomic.Bool
	// stopped is done after Shutdown, and accepting also after a failure.
	stopped, accepting, running    context.Context
	stop, stopAccepting, interrupt context.CancelFunc
	done                           chan struct{}

	failure  atomic.Pointer[error] // the first one
	isWorker bool

	mu sync.Mutex
	// awaited has the work of the handlers in progress that are not blocked. Two attempts can have the same name.
	awaited map[*string]struct{}
}

func (c *Client) newService(run func(ctx, accepting context.Context, s *Service) error) *Service {
	s := &Service{client: c, run: run, done: make(chan struct{}), awaited: map[*string]struct{}{}}
	s.stopped, s.stop = context.WithCancel(context.Background())
	s.accepting, s.stopAccepting = context.WithCancel(s.stopped)
	s.running, s.interrupt = context.WithCancel(context.Background())
	return s
}

// Run runs the service until ctx is done, [Service.Shutdown] is called, or the client is closed.
// It returns when all handlers have returned. Their contexts have the values of ctx, and are
// cancelled with it. A service runs only once.
//
// Run returns nil if it was stopped, [ErrClosed] if the client was closed, or an error that retries
// cannot solve, such as [api.ErrForbidden] or a blocked handler. After such an error, the close of the
// client, or the deadline of Shutdown, it waits only a few seconds for handlers, and then returns an error.
func (s *Service) Run(ctx context.Context) error {
	if s.isStarted.Swap(true) {
		return errors.New("coterie: the service was already run; create another one")
	}
	if !s.client.services.enter() {
		close(s.done)
		return ErrClosed
	}
	aborted, cancel := either(s.running, s.client.closing)
	defer cancel()
	ctx, cancel = either(ctx, aborted)
	defer cancel()
	accepting, cancel := either(ctx, s.accepting)
	defer cancel()
	var result, err error
	go func() {
		defer close(s.done)
		defer s.client.services.leave()
		result = s.run(ctx, accepting, s)
	}()
	waiting, cancel := linger(aborted)
	defer cancel()
	select {
	case <-s.done:
		err = result
	case <-waiting.Done():
		err = fmt.Errorf("coterie: work is still in progress %v after its cancellation: %w", closeTimeout, context.Cause(aborted))
	}
	if failure := s.failure.Load(); failure != nil {
		return *failure
	}
	return cmp.Or(err, context.Cause(s.client.closing))
}

// Shutdown stops the service gracefully: it takes no new work, and waits for the handlers in
// progress and for the cluster to store their outcomes. If ctx is done first, it cancels their contexts,
// and returns the error of ctx at once. The context of a leader is cancelled without that wait. Each
// handler keeps its job, task or leadership until it returns, or the client is closed. From now on, the
// errors of jobs and tasks are only logged, except for [Permanent] ones and the time limit.
//
// If ctx has no deadline, a worker waits for its handlers without a limit, and logs their jobs. In an outage,
// Shutdown then returns [ErrUnavailable] 25 s after the last handler has returned.
func (s *Service) Shutdown(ctx context.Context) error {
	s.stop()
	if !s.isStarted.Load() {
		return nil
	}
	var overdue <-chan struct{}
	if _, hasDeadline := ctx.Deadline(); s.isWorker && !hasDeadline {
		watching, cancel := context.WithCancel(ctx)
		defer cancel()
		overdue = s.watchHandlers(watching)
	}
	select {
	case <-s.done:
		return nil
	case <-ctx.Done():
		s.interrupt()
		return ctx.Err()
	case <-overdue:
		s.interrupt()
		return fmt.Errorf("coterie: the outcome of a job may not be stored, so it can run again: %w", ErrUnavailable)
	}
}

// watchHandlers logs the handlers in progress once a minute, until ctx is done. It closes the channel when
// none has run for outcomeGrace.
func (s *Service) watchHandlers(ctx context.Context) <-chan struct{} {
	overdue := make(chan struct{})
	go func() {
		var logged time.Time
		// A job that was reserved just before the stop can still start.
		for busy := time.Now(); time.Since(busy) < outcomeGrace; {
			if names := s.awaitedNames(); len(names) > 0 {
				if busy = time.Now(); busy.Sub(logged) >= time.Minute {
					logged = busy
					s.client.config.Logger.Info("coterie: a worker is stopping, and waits for its handlers", "work", names)
				}
			}
			if !sleep(ctx, time.Second) {
				return
			}
		}
		close(overdue)
	}()
	return overdue
}

// fail ends the service with an error, and interrupts its handlers.
func (s *Service) fail(err error) {
	s.failure.CompareAndSwap(nil, &err)
	s.interrupt()
}

// pauseAfter prepares a service for its next request after err. It returns err if there is no
// point in another one.
func (c *Client) pauseAfter(ctx context.Context, err error) error {
	if ctx.Err() != nil || errors.Is(err, ErrClosed) {
		return nil
	}
	if c.awaitsToken(err) {
		sleep(ctx, retryPause)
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
