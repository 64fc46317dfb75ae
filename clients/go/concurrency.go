package coterie

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"
)

// A group is a [sync.WaitGroup] that refuses new members once it is stopped.
type group struct {
	mu        sync.Mutex
	isStopped bool
	members   sync.WaitGroup
}

// enter adds the caller, which must call leave if the result is true.
func (g *group) enter() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.isStopped {
		g.members.Add(1)
	}
	return !g.isStopped
}

func (g *group) leave() { g.members.Done() }

// start runs f in a goroutine, and reports whether it did.
func (g *group) start(f func()) bool {
	if !g.enter() {
		return false
	}
	go func() {
		defer g.leave()
		f()
	}()
	return true
}

// stop waits until all members have left.
func (g *group) stop(timeout time.Duration) error {
	g.mu.Lock()
	g.isStopped = true
	g.mu.Unlock()
	done := make(chan struct{})
	go func() {
		g.members.Wait()
		close(done)
	}()
	select {
	case <-done:
		return nil
	case <-time.After(timeout):
		return fmt.Errorf("coterie: work is still in progress %v after Close", timeout)
	}
}

// spawn is WaitGroup.Go, which needs Go 1.25.
func spawn(wg *sync.WaitGroup, f func()) {
	wg.Add(1)
	go func() {
		defer wg.Done()
		f()
	}()
}

// A signal wakes one goroutine. Signals that it has not received yet count as one.
type signal chan struct{}

func newSignal() signal { return make(signal, 1) }

func (s signal) send() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// either returns a child of ctx that is also cancelled with the cause of other.
func either(ctx, other context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	if other.Err() != nil {
		cancel(context.Cause(other))
	}
	stop := context.AfterFunc(other, func() { cancel(context.Cause(other)) })
	return ctx, func() { stop(); cancel(nil) }
}

// sleep waits for d, and reports whether ctx is still active.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// backoff returns a random pause between half of a limit and the limit, which starts at first and
// doubles with each earlier failure.
func backoff(first, longest time.Duration, failures int64) time.Duration {
	limit := first
	for ; failures > 0 && limit < longest; failures-- {
		limit = min(2*limit, longest)
	}
	return limit - rand.N(limit/2+1)
}
