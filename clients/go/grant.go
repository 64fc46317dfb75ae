package coterie

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"coterie/api"
)

const (
	// pollMax is how long one request stays open. Networks close connections that are silent for long.
	pollMax = 10 * time.Second
	// pollMargin lets the last poll outlast the wait, so that it gets the refusal.
	pollMargin = 250 * time.Millisecond
	// acquiresMax is the number of new acquires in progress, above which they take places in the window.
	acquiresMax = 64
	// waitMax is the longest wait of one hold that the cluster allows.
	waitMax = 365 * 24 * time.Hour
	// afterMax is the longest delay of a release that the cluster allows.
	afterMax = 30 * 24 * time.Hour
)

// A Grant is something that a session holds: a lock, units of a semaphore, or a ticket.
type Grant struct {
	held
	name    string // for messages
	number  int64  // of its hold; for a task or an issued ticket, minus its token
	isLock  bool
	release func(after time.Duration) error

	// These change under the mutex of the session.
	details   granted
	isRevoked bool
}

// Token returns the fencing token, which is larger than those of all earlier grants. Send it with
// each write, so that the receiver can refuse the writes of earlier holders.
func (g *Grant) Token() int64 { return g.details.Token }

// Context returns a context that is cancelled when the work under the grant has to stop. Its cause
// matches [ErrLost], [ErrReleased] or [ErrClosed]. It has the values of the context that the grant
// was acquired with, but not its deadline or its cancellation.
func (g *Grant) Context() context.Context { return g.ctx }

// WithContext returns a child of ctx that is also cancelled with [Grant.Context], for work that must
// stop with its caller too. Call cancel when the work has ended. Neither ctx nor cancel releases the grant.
func (g *Grant) WithContext(ctx context.Context) (_ context.Context, cancel context.CancelFunc) {
	return either(ctx, g.ctx)
}

// Release gives up the grant. Call it when the work has stopped, also after a loss: the cluster
// keeps a revoked grant until then, or for the rest of the TTL.
//
// If the grant was lost, the error matches [ErrLost]. If the cluster does not respond within a few
// seconds, Release returns [ErrUnavailable], and continues in the background. Further calls return
// the same result.
func (g *Grant) Release() error { return g.release(0) }

// ReleaseAfter is like [Grant.Release], but other clients get the lock only after d, even if this
// process ends. If the cluster refuses that, the lock is released at once, and the error is the refusal.
// It waits for a response for [Config.Timeout]; after [ErrUnavailable], the lock may be free earlier.
//
// It fails and releases nothing unless the grant is a lock, and d is at most 30 days. A negative d
// means now.
func (g *Grant) ReleaseAfter(d time.Duration) error {
	if !g.isLock {
		return fmt.Errorf("coterie: %s is not a lock; use Release", g.name)
	}
	if d > afterMax {
		return fmt.Errorf("coterie: invalid delay %v; expected at most 30 days", d)
	}
	return g.release(d)
}

// isAcquired is false for a task, and for an issued ticket.
func (g *Grant) isAcquired() bool { return g.number > 0 }

// granted has the members of the responses of all primitives.
type granted struct {
	api.ClaimedTicket
	Tickets []api.ClaimedTicket `json:"tickets"`
}

func grantOf(token int64) granted { return granted{ClaimedTicket: api.ClaimedTicket{Token: token}} }

func (g granted) has(token int64) bool {
	return g.Token == token || slices.ContainsFunc(g.Tickets, func(t api.ClaimedTicket) bool { return t.Token == token })
}

// A want describes how to acquire and release an object.
type want struct {
	options
	name    string // such as `lock "orders"`
	acquire func(secret string, hold *int64, wait, poll time.Duration) api.Request
	release func(secret string, hold *int64, after time.Duration) api.Request
	isLock  bool
}

// errHoldOver means that a hold has brought neither a usable grant nor a refusal for the caller.
var errHoldOver = errors.New("coterie: the hold is over")

func (s *Session) acquire(ctx context.Context, w want) (*Grant, error) {
	if !w.deadline.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, w.left()+s.client.config.Timeout, ErrUnavailable)
		defer cancel()
	}
	for s.Err() == nil {
		if grant, err := s.acquireHold(ctx, w); err != errHoldOver {
			return grant, err
		}
	}
	return nil, s.Err()
}

// acquireHold acquires with a new number, and releases that number unless the caller gets the grant.
func (s *Session) acquireHold(ctx context.Context, w want) (*Grant, error) {
	grant := s.track(ctx, w.name, s.numbers.Add(1))
	grant.isLock = w.isLock
	giveBack := func(after time.Duration) error { return s.giveBackAfter(grant, w, after) }
	result, mayExist, err := s.poll(ctx, w, grant)
	if err == nil {
		if s.handOver(grant, *result, giveBack); grant.Err() == nil {
			return grant, nil
		}
		s.endUse(grant)
	}
	sessionErr := s.check(err)
	if grant.Err() != nil {
		err = errHoldOver
	}
	grant.cancel(ErrReleased)
	released := make(chan struct{})
	if !mayExist || !s.client.background.start(func() { defer close(released); s.client.cleanUp(giveBack) }) {
		s.forget(grant)
	} else if err == errHoldOver {
		// The next hold must not wait for this one.
		select {
		case <-released:
		case <-ctx.Done():
		case <-s.lease.ctx.Done():
		}
	}
	return nil, cmp.Or(sessionErr, err)
}

// cleanUp releases a hold that its caller has given up. Meanwhile, it still counts as an acquire in
// progress. Otherwise, callers with short deadlines would cause releases faster than they are served.
func (c *Client) cleanUp(giveBack func(after time.Duration) error) {
	c.acquires.Add(1)
	p := c.acquireWindow.force()
	leave := sync.OnceFunc(func() {
		c.acquires.Add(-1)
		c.acquireWindow.leave(p, nil)
	})
	defer leave()
	// A release that is refused for ever must not block all acquires.
	defer time.AfterFunc(c.config.Timeout, leave).Stop()
	giveBack(0)
}

// poll repeats an acquire while its hold waits. It also reports whether the cluster may have the hold.
func (s *Session) poll(ctx context.Context, w want, grant *Grant) (result *granted, mayExist bool, err error) {
	ctx, cancel := either(ctx, grant.ctx)
	defer cancel()
	isCapped := w.left() > waitMax
	for ; ; mayExist = true {
		send := s.sendPoll
		if !mayExist {
			send = s.sendFirstPoll
		}
		response, err := send(ctx, w, grant, pollMax)
		isOccupied := hasCode(err, api.ErrLockHeld, api.ErrSemaphoreFull, api.ErrNoTicketFree)
		switch {
		case hasCode(err, api.ErrWithdrawn):
		case hasCode(err, api.ErrHoldEnded), isOccupied && isCapped:
			return nil, false, errHoldOver
		case err != nil && !hasCode(err, api.ErrStillWaiting):
			return nil, !isOccupied && (mayExist || !isDefinite(err) || hasCode(err, api.ErrRevoked)), err
		case err == nil && response.Status == http.StatusOK:
			result, err = decode(response, nil, new(granted))
			return result, true, err
		case w.left() == 0:
			// The cluster does not count the time without a leader.
			return nil, true, errHoldOver
		}
	}
}

// sendPoll sends an acquire whose response is delayed for at most longest.
func (s *Session) sendPoll(ctx context.Context, w want, grant *Grant, longest time.Duration) (*Response, error) {
	wait, poll := min(w.left(), waitMax), time.Duration(0)
	if wait > 0 {
		poll = min(wait+pollMargin, longest)
	}
	request := w.acquire(s.secret, &grant.number, wait, poll)
	request.Wait = poll
	return s.client.send(ctx, request, attemptTimeout)
}

// sendFirstPoll sends a burst of acquires through their window, with polls that return at once. Only
// those that really have to wait continue outside of it.
func (s *Session) sendFirstPoll(ctx context.Context, w want, grant *Grant, longest time.Duration) (_ *Response, err error) {
	c := s.client
	defer c.acquires.Add(-1)
	if c.acquires.Add(1) <= acquiresMax {
		return s.sendPoll(ctx, w, grant, longest)
	}
	p := c.acquireWindow.add(message{})
	defer func() { c.acquireWindow.leave(p, err) }()
	// Half of the timeout is kept for the request. Under overload, all would otherwise be sent too late.
	limit := min(w.left(), waitMax) + c.config.Timeout/2
	queued, cancel := context.WithTimeoutCause(ctx, limit, ErrUnavailable)
	defer cancel()
	if _, err := c.acquireWindow.wait(queued, p, limit); err != nil {
		return nil, err
	}
	return s.sendPoll(ctx, w, grant, 0)
}

// handOver prepares a grant for the application, whose release calls giveBack.
func (s *Session) handOver(grant *Grant, details granted, giveBack func(after time.Duration) error) {
	s.beginUse(grant, details)
	var once sync.Once
	var err error
	grant.release = func(after time.Duration) error {
		once.Do(func() {
			loss, limit := s.endUse(grant), closeTimeout
			if loss != nil {
				after = 0
			} else if after > 0 {
				// The close of the session could overtake the release, and free the lock at once.
				limit = s.client.config.Timeout
			}
			err = cmp.Or(loss, s.client.finish(limit, func() error { return giveBack(after) }))
		})
		return err
	}
}

// giveBackAfter releases a hold with a delay, or at once if the delay is 0 or is refused.
func (s *Session) giveBackAfter(grant *Grant, w want, after time.Duration) error {
	var refusal error
	for after > 0 && refusal == nil {
		s.beginRelease()
		response, err := s.client.send(s.unclosed, w.release(s.secret, &grant.number, after), attemptTimeout)
		<-s.releases
		if err == nil {
			return s.released(grant, response, nil)
		}
		newTokenMayHelp := hasCode(err, api.ErrAccessTokenInvalid) || s.client.awaitsToken(err)
		if !newTokenMayHelp || !sleep(s.unclosed, longestPause/2) {
			refusal = err
		}
	}
	return cmp.Or(s.giveBack(grant, w.release(s.secret, &grant.number, 0)), refusal)
}

// giveBack repeats a release until it has a response, or the session is closed.
func (s *Session) giveBack(grant *Grant, request api.Request) error {
	s.beginRelease()
	response, err := s.client.repeat(s.unclosed, request)
	<-s.releases
	return s.released(grant, response, err)
}

// beginRelease takes a unit of the semaphore.
func (s *Session) beginRelease() {
	select {
	case s.releases <- struct{}{}:
	default:
		s.releases <- struct{}{}
		s.client.dequeued.Add(1)
	}
}

// released forgets a grant whose release has ended, and returns the error for the application.
func (s *Session) released(grant *Grant, response *Response, err error) error {
	s.forget(grant)
	released, err := decode(response, err, new(struct{ Revoked bool }))
	switch {
	case err == nil && released.Revoked:
		return lost("%s was revoked", grant.name)
	case err == nil, s.unclosed.Err() != nil && !hasSessionEnded(err):
		return nil
	}
	return lost("%s: %w", grant.name, err)
}
