package coterie

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"coterie/api"
)

// A Session shows the cluster that this process is alive. The client renews it in the background.
// If it is not renewed within its TTL, the cluster releases all its grants.
//
// A lost session stays lost. Close it, and open another one.
type Session struct {
	acquirer
	client      *Client
	id, secret  string
	token       int64
	lease       *lease
	isOfService bool
	close       func() error
	// unclosed limits the requests that clean up. They continue when the lease has ended.
	unclosed context.Context
	releases chan struct{} // a semaphore
	numbers  atomic.Int64  // the last number of a hold
	issued   sync.Map      // the names of its tickets, until their removal has a response

	mu sync.Mutex
	// grants has each hold by its number, from before its acquire until its release has a response.
	grants map[int64]*Grant
	inUse  int           // acquired grants that the application has not released
	unused chan struct{} // closed when inUse becomes 0
}

type sessionSpec struct {
	parent      context.Context // of the session's context
	ttl         time.Duration
	isOfService bool
}

// NewSession opens a session. The context limits only the opening. A ttl of 0 means [Config.TTL].
func (c *Client) NewSession(ctx context.Context, ttl time.Duration) (*Session, error) {
	return c.openSession(ctx, sessionSpec{parent: context.WithoutCancel(ctx), ttl: ttl})
}

func (c *Client) openSession(ctx context.Context, spec sessionSpec) (*Session, error) {
	ctx, cancel := either(ctx, c.closing)
	defer cancel()
	limited, cancel := context.WithTimeoutCause(ctx, c.config.Timeout, ErrUnavailable)
	defer cancel()
	// Each attempt opens another session. One whose response is lost holds nothing, and expires.
	request, opened := api.OpenSession{TTL: cmp.Or(spec.ttl, c.config.TTL), Name: c.config.Name}.Request()
	response, err := c.send(limited, request, attemptTimeout)
	opened, err = decode(response, err, opened)
	if err != nil {
		return nil, err
	}
	s := &Session{
		client: c, id: opened.ID, secret: opened.Session, token: opened.Token,
		isOfService: spec.isOfService, grants: map[int64]*Grant{},
		releases: make(chan struct{}, releasesMax),
	}
	first := term{response.sent, milliseconds(opened.ExpiresInMs)}
	if first, err = c.renewBeforeUse(ctx, first, first.ttl/2, s.renew); err != nil {
		return nil, err
	}
	s.acquirer = acquirer{s.acquire}
	var setClosed context.CancelFunc
	s.unclosed, setClosed = context.WithCancel(c.ctx)
	s.close = sync.OnceValue(func() error {
		setClosed()
		return c.finish(closeTimeout, s.delete)
	})
	s.lease = c.startLease(spec.parent, "session "+s.id, first, s.renew)
	c.mu.Lock()
	c.sessions[s.id] = s
	c.mu.Unlock()
	if c.closing.Err() != nil {
		s.Close()
		return nil, ErrClosed
	}
	return s, nil
}

// ID returns the public id of the session, which allows reading and revoking it.
func (s *Session) ID() string { return s.id }

// Secret returns the value of Session in operations that act for the session; see [Call]. Keep it
// out of logs. Leave their Hold empty, because the client counts the numbers.
func (s *Session) Secret() string { return s.secret }

// String returns the id, so that printing a session does not show its secret.
func (s *Session) String() string { return s.id }

// Context returns a context that is cancelled when the session is lost or closed. Its cause matches
// [ErrLost] or [ErrClosed].
func (s *Session) Context() context.Context { return s.lease.ctx }

// Err returns nil while the session can be relied on, and otherwise the cause of its context. It
// sends no request, but reads the clock.
func (s *Session) Err() error { return s.lease.err() }

// Close cancels the contexts of the session and its grants, and ends the session. Other clients can
// then acquire the grants at once, so stop the work under them first.
//
// If the session was lost, the error matches [ErrLost]. If the cluster does not respond within a few
// seconds, Close returns [ErrUnavailable], and continues in the background.
func (s *Session) Close() error {
	loss := s.Err()
	s.lease.cancel(ErrClosed)
	if err := s.close(); !errors.Is(loss, ErrLost) {
		return err
	}
	return loss
}

func (s *Session) delete() error {
	c := s.client
	_, err := c.repeat(c.ctx, requestOf(api.CloseSession{ID: s.id, Session: s.secret}))
	c.mu.Lock()
	delete(c.sessions, s.id)
	c.mu.Unlock()
	if hasSessionEnded(err) {
		return nil
	}
	return err
}

// closeAfterLoss closes the session when it is lost and all its grants are released.
func (s *Session) closeAfterLoss() {
	<-s.lease.ctx.Done()
	if s.waitUntilUnused(s.unclosed) {
		s.Close()
	}
}

// closeWithClient cancels the contexts of the grants, and closes the session if they are released soon.
func (s *Session) closeWithClient() error {
	s.lease.cancel(ErrClosed)
	ctx, cancel := context.WithTimeout(s.unclosed, closeTimeout)
	defer cancel()
	if !s.waitUntilUnused(ctx) && s.unclosed.Err() == nil {
		return fmt.Errorf("coterie: session %s is left to expire; release its grants before Close", s.id)
	}
	return s.close()
}

func (s *Session) renew(ctx context.Context, timeout time.Duration) (term, error) {
	op := api.RenewSession{ID: s.id, Session: s.secret, Revoked: s.revokedNumbers()}
	response, err := s.client.send(ctx, requestOf(op), timeout)
	renewed, err := decode(response, err, new(api.SessionRenewed))
	if err != nil {
		return term{}, s.refused(err)
	}
	return term{response.sent, milliseconds(renewed.ExpiresInMs)}, nil
}

// refused stops the holders of revoked grants. It returns an error that matches ErrLost if the
// refusal is about the whole session, and otherwise err.
func (s *Session) refused(err error) error {
	if hasSessionEnded(err) {
		return lost("session %s has ended", s.id)
	}
	revoked, _ := detailsOf[api.Revoked](err, api.ErrRevoked)
	for _, grant := range revoked.Grants {
		if grant.Token == s.token {
			return lost("session %s %s", s.id, withReason("was revoked", grant.Reason))
		}
		s.revoke(grant.Hold, grant.Reason)
	}
	return err
}

// check ends the lease if the refusal of a request is about the whole session. It returns why the
// lease has ended, or nil.
func (s *Session) check(refusal error) error {
	if err := s.refused(refusal); errors.Is(err, ErrLost) && err != refusal {
		s.lease.cancel(err)
	}
	return s.Err()
}

func (s *Session) pushed(name string, data api.WatchEvent) {
	switch {
	case name == "expiring":
		s.lease.renewSoon()
	case name == "expired", name == "closed":
		s.lease.cancel(lost("session %s has ended (%s)", s.id, name))
	case data.Token == nil:
	case name == "revoked" && *data.Token == s.token:
		s.lease.cancel(lost("session %s %s", s.id, withReason("was revoked", data.Reason)))
	case name == "revoked":
		s.lose(*data.Token, withReason("was revoked", data.Reason))
		s.lease.renewSoon() // its refusal has the number
	case name == "removed", name == "lost":
		s.lose(*data.Token, "was taken away")
	}
}

func withReason(text, reason string) string {
	if reason == "" {
		return text
	}
	return text + " (" + reason + ")"
}

// lose stops the holder of a token.
func (s *Session) lose(token int64, how string) {
	var found *Grant
	s.mu.Lock()
	for _, grant := range s.grants {
		if grant.details.has(token) {
			found = grant
		}
	}
	s.mu.Unlock()
	if found != nil {
		s.stop(found, how)
	}
}

// revoke stops the holder of a number. Only then may renewals name it.
func (s *Session) revoke(number int64, reason string) {
	s.mu.Lock()
	grant := s.grants[number]
	isNew := grant != nil && !grant.isRevoked
	s.mu.Unlock()
	if isNew {
		s.stop(grant, withReason("was revoked", reason))
		s.mu.Lock()
		grant.isRevoked = true
		s.mu.Unlock()
		s.lease.renewSoon()
	}
}

func (s *Session) stop(grant *Grant, how string) {
	if grant.ctx.Err() == nil {
		grant.cancel(lost("%s %s", grant.name, how))
		s.client.config.Logger.Warn("coterie: lost a grant", "error", context.Cause(grant.ctx))
	}
}

func (s *Session) revokedNumbers() (numbers []int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for number, grant := range s.grants {
		if grant.isRevoked {
			numbers = append(numbers, number)
		}
	}
	return numbers
}

// track returns the grant for a number. It can be lost even before its response arrives.
func (s *Session) track(values context.Context, name string, number int64) *Grant {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.grants[number] = &Grant{held: s.lease.hold(values), name: name, number: number}
	return s.grants[number]
}

// forget drops a grant that the cluster does not have any more.
func (s *Session) forget(grant *Grant) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.grants, grant.number)
}

// beginUse notes that work depends on a grant, which keeps a lost session open.
func (s *Session) beginUse(grant *Grant, details granted) {
	s.mu.Lock()
	defer s.mu.Unlock()
	grant.details = details
	if grant.isAcquired() {
		if s.inUse++; s.inUse == 1 {
			s.unused = make(chan struct{})
		}
	}
}

// endUse notes that the work has stopped. It returns why the grant was lost, or nil.
func (s *Session) endUse(grant *Grant) error {
	err := grant.Err()
	grant.cancel(ErrReleased)
	s.mu.Lock()
	defer s.mu.Unlock()
	if grant.isAcquired() {
		if s.inUse--; s.inUse == 0 {
			close(s.unused)
		}
	}
	return err
}

// waitUntilUnused reports whether the application has released all grants before ctx was done.
func (s *Session) waitUntilUnused(ctx context.Context) bool {
	s.mu.Lock()
	inUse, unused := s.inUse, s.unused
	s.mu.Unlock()
	if inUse == 0 {
		return true
	}
	select {
	case <-unused:
		return true
	case <-ctx.Done():
		return false
	}
}
