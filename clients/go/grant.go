package coterie

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"coterie/api"
)

// pollMax is the longest wait of one request. Networks close connections that are silent for long,
// and the cluster keeps the position in a queue from one request to the next.
const pollMax = 10 * time.Second

// A Grant is something that a session holds: a lock, units of a semaphore, or a ticket.
type Grant struct {
	held
	name    string // for messages
	details granted
	release func() error
}

// Token returns the fencing token, which is larger than those of all earlier grants. Send it with
// each write, so that the receiver can refuse the writes of earlier holders.
func (g *Grant) Token() int64 { return g.details.Token }

// Context returns a context that is cancelled when the work under the grant has to stop. Its cause
// matches [ErrLost], [ErrReleased] or [ErrClosed].
func (g *Grant) Context() context.Context { return g.ctx }

// Release gives up the grant. Call it when the work has stopped, also after a loss: the cluster
// keeps a revoked grant until then, and does not renew its session.
//
// If the grant was lost, the error matches [ErrLost]. If the cluster does not respond within a few
// seconds, Release returns [ErrUnavailable], and continues in the background. Further calls return
// the same result.
func (g *Grant) Release() error { return g.release() }

func (g *Grant) lose(how string) { g.cancel(lost("%s with token %d %s", g.name, g.Token(), how)) }

// tokens returns the token of each ticket, or the only one.
func (g *Grant) tokens() []int64 {
	tokens := []int64{g.Token()}
	for _, ticket := range g.details.Tickets {
		tokens = append(tokens, ticket.Token)
	}
	return slices.Compact(tokens)
}

// granted has the members of the responses of all primitives.
type granted struct {
	api.ClaimedTicket
	Units   int64               `json:"units"`
	Tickets []api.ClaimedTicket `json:"tickets"`
}

func grantOf(token int64, ticket string) granted {
	return granted{ClaimedTicket: api.ClaimedTicket{Token: token, Ticket: ticket}}
}

// A want describes how to acquire and release an object.
type want struct {
	options
	name string // such as `lock "orders"`; unique for each object
	// takesTurns is set if the cluster would give two callers of one session the same grant.
	takesTurns bool
	isShared   bool
	acquire    func(session string, wait time.Duration) api.Request
	release    func(session string, grant granted) api.Request
}

func (s *Session) acquire(ctx context.Context, w want) (*Grant, error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	ctx, cancel := either(ctx, s.lease.ctx)
	defer cancel()
	endTurn := func() {}
	if w.takesTurns {
		var ok bool
		switch endTurn, ok = s.takeTurn(ctx, w); {
		case ok:
		case ctx.Err() != nil:
			return nil, cmp.Or(s.Err(), ctx.Err())
		case w.isShared:
			return s.acquireBeside(ctx, w)
		default:
			return nil, &Error{Code: api.ErrLockHeld, Definite: true, Retryable: true,
				Detail:   fmt.Sprintf("%s is held by another caller in session %s", w.name, s.id),
				document: fmt.Appendf(nil, `{"holder": %q}`, s.id)}
		}
	}
	request, result, err := s.poll(ctx, w)
	if err != nil {
		if isDefinite(err) {
			endTurn()
		} else {
			// The turn lasts until the outcome is known, or the next caller could get this grant.
			s.client.background.start(func() { defer endTurn(); s.abandon(w, request) })
		}
		return nil, cmp.Or(s.check(err), err)
	}
	grant := &Grant{name: w.name, details: *result}
	grant.release = sync.OnceValue(func() error {
		loss := s.remove(grant)
		err := s.client.finish(func() error { defer endTurn(); return s.giveBack(w, *result) })
		return cmp.Or(loss, err)
	})
	s.add(grant)
	if grant.Err() != nil {
		return nil, grant.Release()
	}
	return grant, nil
}

// poll requests a grant until the wait is over. It also returns its last request.
func (s *Session) poll(ctx context.Context, w want) (api.Request, *granted, error) {
	c := s.client
	if !w.deadline.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, w.left()+c.config.Timeout, ErrUnavailable)
		defer cancel()
	}
	for {
		request := withKey(w.acquire(s.id, min(w.left(), pollMax)))
		response, err := c.send(ctx, request, attemptTimeout)
		result, err := decode(response, err, new(granted))
		if ended, ok := detailsOf[api.GrantEnded](err, api.ErrGrantEnded); ok {
			// If the grant was taken by force, the session is not renewed without this release. A late
			// copy does no harm, because it has the old token.
			c.background.start(func() { s.giveBack(w, grantOf(ended.Token, "")) })
			continue
		}
		isOccupied := isAny(err, api.ErrLockHeld, api.ErrSemaphoreFull, api.ErrNoTicketFree)
		if !errors.Is(err, api.ErrWithdrawn) && (!isOccupied || request.Wait < pollMax) {
			return request, result, err
		}
	}
}

// abandon releases what a request with an unknown outcome was granted.
func (s *Session) abandon(w want, request api.Request) {
	response, err := s.client.settle(s.unclosed, request, w.acquire(s.id, 0))
	if result, err := decode(response, err, new(granted)); err == nil {
		s.giveBack(w, *result)
	} else if ended, ok := detailsOf[api.GrantEnded](err, api.ErrGrantEnded); ok {
		s.giveBack(w, grantOf(ended.Token, ""))
	}
}

// giveBack repeats a release until its outcome is final, or the session is closed.
func (s *Session) giveBack(w want, grant granted) error {
	if w.count > 1 {
		return s.giveBackTickets(w, grant)
	}
	_, err := s.client.insist(s.unclosed, w.release(s.id, grant))
	if err == nil || s.unclosed.Err() != nil {
		return nil
	}
	return lost("%s with token %d: %w", w.name, grant.Token, err)
}

// giveBackTickets releases each ticket of a claim for several. Their tokens are consecutive.
func (s *Session) giveBackTickets(w want, grant granted) error {
	names := map[int64]string{}
	for _, ticket := range grant.Tickets {
		names[ticket.Token] = ticket.Ticket
	}
	// If one ticket has ended before the response, only the session tells the names of the others.
	for after := ""; grant.Tickets == nil; {
		response, err := s.client.insist(s.unclosed, requestOf(api.GetSession{Session: s.id, After: after}))
		page, err := decode(response, err, new(api.SessionView))
		if err != nil {
			break
		}
		for _, hold := range page.Holds {
			names[hold.Token] = strings.TrimPrefix(hold.Part, "claimed:")
		}
		if after = page.Next; after == "" {
			break
		}
	}
	one := w
	one.count = 1
	var first error
	for token := grant.Token; token < grant.Token+w.count; token++ {
		first = cmp.Or(first, s.giveBack(one, grantOf(token, names[token])))
	}
	return first
}

// A turn lets one caller of a session at a time acquire and hold an object.
type turn struct {
	taken chan struct{}
	users int
}

// takeTurn waits for the other callers of the session; a reader does not wait. If it returns true,
// the caller must call end when the cluster has no grant and no request of the caller any more.
func (s *Session) takeTurn(ctx context.Context, w want) (end func(), ok bool) {
	s.mu.Lock()
	t := s.turns[w.name]
	if t == nil {
		t = &turn{taken: make(chan struct{}, 1)}
		s.turns[w.name] = t
	}
	t.users++
	s.mu.Unlock()
	leave := func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if t.users--; t.users == 0 {
			delete(s.turns, w.name)
		}
	}
	end = func() { <-t.taken; leave() }
	select {
	case t.taken <- struct{}{}:
		return end, true
	default:
	}
	if !w.isShared {
		select {
		case t.taken <- struct{}{}:
			return end, true
		case <-time.After(w.left()):
		case <-ctx.Done():
		}
	}
	leave()
	return nil, false
}

// acquireBeside gets a shared lock for a further reader, in an extra session that ends with this
// one. The cluster then decides whether the reader has to wait for a writer.
func (s *Session) acquireBeside(ctx context.Context, w want) (*Grant, error) {
	extra, err := s.client.openSession(ctx, sessionSpec{parent: s.lease.ctx, ttl: s.lease.current().ttl})
	if err != nil {
		return nil, cmp.Or(s.Err(), err)
	}
	stop := context.AfterFunc(s.lease.ctx, func() {
		// After a loss, the reader may still be working.
		if errors.Is(s.Err(), ErrClosed) {
			extra.Close()
		}
	})
	closeExtra := func() error { stop(); return extra.Close() }
	grant, err := extra.acquire(ctx, w)
	if err != nil {
		s.client.background.start(func() { closeExtra() })
		return nil, err
	}
	grant.release = sync.OnceValue(func() error { return cmp.Or(extra.remove(grant), closeExtra()) })
	return grant, nil
}
