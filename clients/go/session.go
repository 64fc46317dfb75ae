package coterie

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"sync"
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
	id          string
	token       int64
	lease       *lease
	isOfService bool
	close       func() error
	// unclosed limits the requests that clean up. They continue when the lease has ended.
	unclosed context.Context
	removed  signal

	mu       sync.Mutex
	grants   map[int64]*Grant
	turns    map[string]*turn
	losses   map[int64]loss // of tokens whose responses may still be on their way
	revision int64          // the holds_revision at which grants was last compared with the cluster
}

type loss struct {
	at  time.Time
	how string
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
	sent := time.Now()
	opened, err := Call(ctx, c, api.OpenSession{TTL: cmp.Or(spec.ttl, c.config.TTL), Name: c.config.Name})
	if err != nil {
		return nil, err
	}
	s := &Session{
		client: c, id: opened.Session, token: opened.Token, isOfService: spec.isOfService, removed: newSignal(),
		grants: map[int64]*Grant{}, turns: map[string]*turn{}, losses: map[int64]loss{},
	}
	first := term{sent, milliseconds(opened.ExpiresInMs)}
	if first, err = c.renewBeforeUse(ctx, first, first.ttl/2, s.renew); err != nil {
		return nil, err
	}
	s.acquirer = acquirer{s.acquire}
	var setClosed context.CancelFunc
	s.unclosed, setClosed = context.WithCancel(c.ctx)
	s.close = sync.OnceValue(func() error {
		setClosed()
		return c.finish(s.delete)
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

// ID returns the id of the session, for operations that are sent with [Call].
func (s *Session) ID() string { return s.id }

// Context returns a context that is cancelled when the session is lost or closed. Its cause matches
// [ErrLost] or [ErrClosed].
func (s *Session) Context() context.Context { return s.lease.ctx }

// Err returns nil while the session can be relied on, and otherwise the cause of its context. It
// sends no request, but reads the clock.
func (s *Session) Err() error { return s.lease.err() }

// Close cancels the contexts of the session and its grants, and ends the session. Other clients can
// then acquire the grants at once, so stop the work under them first.
//
// If the cluster does not respond within a few seconds, Close returns [ErrUnavailable], and
// continues in the background.
func (s *Session) Close() error {
	s.lease.cancel(ErrClosed)
	return s.close()
}

func (s *Session) delete() error {
	c := s.client
	_, err := c.insist(c.ctx, requestOf(api.CloseSession{Session: s.id}))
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
	for s.hasGrants() {
		select {
		case <-s.removed:
		case <-s.unclosed.Done():
			return
		}
	}
	s.Close()
}

func (s *Session) renew(ctx context.Context, timeout time.Duration) (term, error) {
	response, err := s.client.send(ctx, requestOf(api.RenewSession{Session: s.id}), timeout)
	renewed, err := decode(response, err, new(api.SessionRenewed))
	if err != nil {
		return term{}, s.refused(err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.losses, func(_ int64, l loss) bool { return time.Since(l.at) > pollMax+s.client.config.Timeout })
	if renewed.HoldsRevision != s.revision && len(s.grants) > 0 {
		s.revision = renewed.HoldsRevision
		grants := maps.Clone(s.grants)
		s.client.background.start(func() { s.compare(grants) })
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
		s.lose(grant.Token, withReason("was revoked", grant.Reason))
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

// compare stops the holders of grants that the cluster does not have any more, because another
// client has released them or has taken them over. It does not depend on pushes.
func (s *Session) compare(grants map[int64]*Grant) {
	for after := ""; ; {
		page, err := Call(s.lease.ctx, s.client, api.GetSession{Session: s.id, After: after})
		if err != nil {
			s.mu.Lock()
			s.revision = -1
			s.mu.Unlock()
			return
		}
		for _, hold := range page.Holds {
			if grant := grants[hold.Token]; grant != nil && hold.Units >= grant.details.Units {
				delete(grants, hold.Token)
			}
		}
		if after = page.Next; after == "" {
			break
		}
	}
	for token := range grants {
		s.lose(token, "was taken away")
	}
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
	case name == "released", name == "removed", name == "lost":
		s.lose(*data.Token, "was taken away")
	}
}

func withReason(text, reason string) string {
	if reason == "" {
		return text
	}
	return text + " (" + reason + ")"
}

// lose stops the holder of a token. The grant stays in the session until the holder releases it.
func (s *Session) lose(token int64, how string) {
	s.mu.Lock()
	grant := s.grants[token]
	if grant == nil {
		s.losses[token] = loss{time.Now(), how}
	}
	s.mu.Unlock()
	if grant != nil && grant.ctx.Err() == nil {
		grant.lose(how)
		s.client.config.Logger.Warn("coterie: lost a grant", "error", context.Cause(grant.ctx))
	}
}

// add starts to track a grant. It may be lost already.
func (s *Session) add(grant *Grant) {
	s.mu.Lock()
	defer s.mu.Unlock()
	grant.held = s.lease.hold()
	for _, token := range grant.tokens() {
		s.grants[token], s.revision = grant, -1
		if l, ok := s.losses[token]; ok {
			grant.lose(l.how)
		}
	}
}

// remove forgets a grant whose holder has stopped. It returns why the grant was lost, or nil.
func (s *Session) remove(grant *Grant) error {
	s.mu.Lock()
	for _, token := range grant.tokens() {
		delete(s.grants, token)
	}
	s.mu.Unlock()
	err := grant.Err()
	grant.cancel(ErrReleased)
	s.removed.send()
	return err
}

func (s *Session) hasGrants() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.grants) > 0
}
