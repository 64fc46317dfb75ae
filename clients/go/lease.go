package coterie

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// A lease is the time for which a session or the reservation of a job can be relied on.
//
// The cluster counts the TTL from when it applied the last renewal, and the lease from when that
// renewal was sent, so the lease ends first. It also ends a margin early, for clocks that run at
// different speeds and for work that needs time to stop. Once it has ended, nothing extends it.
type lease struct {
	name string
	// ctx is cancelled when the lease ends.
	ctx    context.Context
	cancel context.CancelCauseFunc
	renew  renewFunc
	due    signal

	isRenewing atomic.Bool

	mu      sync.Mutex
	term    term
	failure error // of the last renewal
}

// A renewFunc repeats a renewal until there is a response, giving the first node timeout. An error
// that matches ErrLost ends the lease. After any other, the lease tries again while it lasts.
type renewFunc func(ctx context.Context, timeout time.Duration) (term, error)

// A term is what a successful request guarantees: ttl from the time at which it was sent.
type term struct {
	sent time.Time
	ttl  time.Duration
}

func (t term) margin() time.Duration { return max(t.ttl/10, min(200*time.Millisecond, t.ttl/5)) }

// interval is the time between renewals. Without pushes, only they report a revocation.
func (t term) interval() time.Duration { return min(max(t.ttl/5, 20*time.Millisecond), 5*time.Second) }

func (t term) attemptTimeout() time.Duration { return min(t.interval(), attemptTimeout) }

// age reads two clocks: the monotonic one stops while the machine sleeps, and the wall clock can be
// set back.
func (t term) age() time.Duration { return max(time.Since(t.sent), time.Since(t.sent.Round(0))) }

func (t term) left() time.Duration { return t.ttl - t.margin() - t.age() }

// renewBeforeUse returns a new first term, if a request took too long for its own. Nothing relies on
// the lease yet, so this is safe even if that term is over.
func (c *Client) renewBeforeUse(ctx context.Context, first term, ageMax time.Duration, renew renewFunc) (term, error) {
	if first.age() <= ageMax {
		return first, nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, c.config.Timeout, ErrUnavailable)
	defer cancel()
	return renew(ctx, first.attemptTimeout())
}

// startLease returns a lease that is renewed until it ends. Its context is a child of parent.
func (c *Client) startLease(parent context.Context, name string, first term, renew renewFunc) *lease {
	l := newLease(parent, name, first, renew)
	stop := context.AfterFunc(c.ctx, func() { l.cancel(ErrClosed) })
	c.background.start(l.keep)
	c.background.start(func() {
		defer stop()
		if err := l.watch(); errors.Is(err, ErrLost) {
			c.config.Logger.Warn("coterie: lost a lease", "error", err)
		}
	})
	return l
}

func newLease(parent context.Context, name string, first term, renew renewFunc) *lease {
	l := &lease{name: name, term: first, renew: renew, due: newSignal()}
	l.ctx, l.cancel = context.WithCancelCause(parent)
	return l
}

// err returns why the lease has ended, or nil. It reads the clock, so late timers do not matter.
func (l *lease) err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.errLocked()
}

func (l *lease) errLocked() error {
	if l.ctx.Err() == nil && l.term.left() <= 0 {
		failure := l.failure
		if failure == nil {
			failure = errTimeout
		}
		l.cancel(lost("%s was not renewed for %v: %v", l.name, l.term.ttl-l.term.margin(), failure))
	}
	return context.Cause(l.ctx)
}

func (l *lease) current() term {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.term
}

func (l *lease) renewSoon() { l.due.send() }

// watch ends the lease when its time is over, and returns why it has ended.
func (l *lease) watch() error {
	for l.err() == nil {
		// Timers stop while the machine sleeps, so they must be short.
		sleep(l.ctx, min(l.current().left(), 250*time.Millisecond))
	}
	return l.err()
}

// keep renews the lease until it ends.
func (l *lease) keep() {
	t := l.current()
	pause := t.interval() - t.age()
	for {
		select {
		case <-time.After(pause):
		case <-l.due:
		case <-l.ctx.Done():
		}
		if l.err() != nil {
			return
		}
		l.isRenewing.Store(true)
		next, err := l.renew(l.ctx, t.attemptTimeout())
		l.isRenewing.Store(false)
		l.mu.Lock()
		l.failure, pause = err, t.interval()/4
		if errors.Is(err, ErrLost) {
			l.cancel(err)
		} else if err == nil && l.errLocked() == nil {
			l.term, t = next, next
			pause = t.interval() - t.age()
		}
		l.mu.Unlock()
	}
}

// held is the state that grants, jobs and tasks have in common.
type held struct {
	lease  *lease
	ctx    context.Context
	cancel context.CancelCauseFunc
}

// hold returns a state that ends with the lease, and whose context also has these values.
func (l *lease) hold(values context.Context) held {
	ctx, cancel := context.WithCancelCause(withValues{l.ctx, context.WithoutCancel(values)})
	return held{l, ctx, cancel}
}

// withValues is a context that looks for a value in another one first.
type withValues struct {
	context.Context
	values context.Context
}

func (c withValues) Value(key any) any {
	if value := c.values.Value(key); value != nil {
		return value
	}
	return c.Context.Value(key)
}

// Err returns nil while the work may continue, and otherwise the cause of its context. It sends no
// request, but it reads the clock, so it is right even if the process was suspended a moment ago and
// the context is not cancelled yet. Call it before a step that cannot be undone.
func (h held) Err() error {
	if h.lease == nil {
		return nil // a literal in a unit test
	}
	if err := h.lease.err(); err != nil {
		h.cancel(err)
	}
	return context.Cause(h.ctx)
}

func milliseconds(n int64) time.Duration { return time.Duration(n) * time.Millisecond }
