package coterie

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"coterie/api"
)

const (
	clusterHeader = "Coterie-Cluster"
	// connectTimeout is long, because the node does the work of a handshake even if the client gives up.
	// Calls have their own time limits.
	connectTimeout = time.Minute
	// A node closes a TLS handshake for which it has had no time for 10 s. If all attempts of a new
	// client fail later than crowdWait, it pauses for up to crowdPause.
	crowdWait, crowdPause = 9 * time.Second, 5 * time.Second
	// A single URL may be a load balancer that still sends connections to a frozen node. A client
	// that reconnects there starts up to balancerHandshakes, one after each balancerWait.
	balancerHandshakes, balancerWait = 4, 1500 * time.Millisecond
	// busyMoveInterval is the time in which a client regains one move away from a busy node.
	busyMoveInterval = 30 * time.Second
	// redialPause is how long a link uses HTTP before it asks for a channel again.
	redialPause = 30 * time.Second
	// responseBytesMax is far above the few megabytes that a node can send.
	responseBytesMax = 64 << 20
)

var errTimeout = errors.New("no response in time")

// errNoTime means that all nodes have let a new connection wait, and then closed it.
var errNoTime = errors.New("no node has time for a new client")

// A listener gets the news of a transport. Its methods must not block.
type listener interface {
	connected()
	pushed(name string, data api.WatchEvent)
}

// A transport sends single attempts to the current node, and moves to the next one if that fails.
type transport struct {
	ctx        context.Context
	config     Config
	background *group
	listener   listener
	endpoints  *endpoints
	served     atomic.Int64 // counts the responses that were not failures of a node
	// slowness is how long the fastest endpoint took in the comparison of clusters, until the first response.
	slowness atomic.Int64

	mu       sync.Mutex
	cluster  string   // the id; once it is known, nodes of other clusters refuse our requests
	link     *link    // to the current node; nil until it is needed
	next     endpoint // for the next link; zero before the first one
	failures int64    // links that have failed since the last response
	isOutage bool     // all endpoints have failed, which was logged

	busyMovesRegained time.Time // when the client has regained all its moves; see allowBusyMove
	lastBusy          *link     // the link of the last such move, which is current until it is dropped
}

// A link is the use of one node. When it is dropped, all its attempts fail, so that requests that
// wait follow the first one that notices a failure.
type link struct {
	node      endpoint
	ctx       context.Context
	cancel    context.CancelCauseFunc
	compared  chan struct{} // closed after it
	ready     chan struct{} // closed when the first handshake has ended
	channel   atomic.Pointer[channel]
	replacing sync.Mutex
}

// A reply is a response of any status.
type reply struct {
	Response
	retryAfter string
}

func newTransport(ctx context.Context, config Config, background *group, listener listener) *transport {
	resolver := newResolver(ctx, background)
	client := &http.Client{
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport: &http.Transport{
			DialContext:         resolver.dial,
			TLSClientConfig:     config.TLS,
			TLSHandshakeTimeout: connectTimeout,
			IdleConnTimeout:     time.Minute,
			MaxIdleConnsPerHost: 64,
			Proxy:               proxyFor,
		},
	}
	endpoints := newEndpoints(config.Endpoints, resolver, client, proxyFor)
	return &transport{ctx: ctx, config: config, background: background, listener: listener, endpoints: endpoints}
}

func proxyFor(r *http.Request) (*url.URL, error) {
	if r.URL.Scheme != "https" {
		return nil, nil // a proxy could read and change the requests
	}
	return http.ProxyFromEnvironment(r)
}

// attempt sends a message once. The node has timeout, and the wait of the message, to respond.
func (t *transport) attempt(ctx context.Context, l *link, m message, timeout time.Duration) (*Response, *Error) {
	r, problem := t.exchange(ctx, l, m, timeout)
	if problem == nil && r.Status/100 != 2 {
		problem = problemOf(r.Status, r.Body)
		problem.addUpgradeHint(m)
		seconds, _ := strconv.Atoi(r.retryAfter)
		problem.retryAfter = time.Duration(seconds) * time.Second
	}
	switch {
	case problem == nil:
		t.responded()
		return &r.Response, nil
	case !isNodeFailure(problem):
		t.responded()
	}
	return nil, problem
}

// isNodeFailure reports whether another node may serve the request.
func isNodeFailure(e *Error) bool {
	statuses := []int{0, http.StatusRequestTimeout, http.StatusServiceUnavailable, http.StatusGatewayTimeout}
	return e.Code == api.ErrWrongCluster || e.Retryable && slices.Contains(statuses, e.Status)
}

func (t *transport) exchange(ctx context.Context, l *link, m message, timeout time.Duration) (*reply, *Error) {
	if problem := t.authorize(&m); problem != nil {
		return nil, problem
	}
	ctx, cancel := either(ctx, l.ctx)
	defer cancel()
	select {
	case <-l.compared:
		if !m.isUrgent {
			timeout += 2 * time.Duration(t.slowness.Load())
		}
	case <-ctx.Done():
	}
	if l.channel.Load() == nil {
		select {
		case <-l.ready:
		case <-ctx.Done():
		case <-time.After(t.handshakeWait(timeout)):
			waiting, cancel := context.WithCancel(ctx)
			t.background.start(func() { t.replace(waiting, l, timeout) })
			select {
			case <-l.ready:
			case <-ctx.Done():
			}
			cancel()
		}
	}
	if ctx.Err() != nil {
		return nil, noResponse(context.Cause(ctx), false)
	}
	// This is checked after the handshake, which can take seconds at a busy node.
	if deadline, ok := ctx.Deadline(); ok && m.needs > 0 && time.Until(deadline) < m.needs {
		return nil, errTooLate
	}
	if ch := l.channel.Load(); ch != nil && ch.hasRoomFor(m) && !mayCloseChannel(m.body) {
		if !m.progress.maySend() {
			return nil, noResponse(errStartAgain, false)
		}
		return ch.exchange(ctx, m, timeout)
	}
	ctx, cancel = context.WithTimeoutCause(ctx, m.wait+timeout, errTimeout)
	defer cancel()
	response, problem := t.open(ctx, l.node, m)
	if problem != nil {
		return nil, problem
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, responseBytesMax))
	if err != nil {
		return nil, noResponse(err, true)
	}
	if response.StatusCode/100 == 2 && len(body) > 0 && !json.Valid(body) {
		return nil, noResponse(errors.New("the response is not JSON"), true)
	}
	index, _ := strconv.ParseInt(response.Header.Get("Coterie-Index"), 10, 64)
	return &reply{Response{Status: response.StatusCode, Body: body, Index: index}, response.Header.Get("Retry-After")}, nil
}

func (t *transport) authorize(m *message) *Error {
	if m.authorization != "" {
		return nil
	}
	token, err := t.config.Token()
	if err != nil {
		return &Error{Detail: "cannot get the access token", Definite: true, causes: []error{err, errNoToken}}
	}
	if token = strings.TrimSpace(token); token != "" {
		m.authorization = "Bearer " + token
	}
	return nil
}

// open sends a message over HTTP. The caller closes the body of the response.
func (t *transport) open(ctx context.Context, node endpoint, m message) (*http.Response, *Error) {
	// The error does not tell whether anything was sent, because net/http may try several connections.
	var wasSent atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		if m.progress.maySend() {
			wasSent.Store(true)
		} else {
			info.Conn.Close() // The end of the context alone could be noticed after the request was written.
		}
	}})
	request, err := http.NewRequestWithContext(ctx, m.method, node.url+m.path, bytes.NewReader(m.body))
	if err != nil {
		return nil, &Error{Detail: err.Error(), Definite: true}
	}
	request.Header, request.Close = t.header(), m.closesConnection
	request.Header.Set("Content-Type", "application/json")
	for name, value := range map[string]string{"Idempotency-Key": m.key, "Authorization": m.authorization} {
		if value != "" {
			request.Header.Set(name, value)
		}
	}
	response, err := t.endpoints.client(node).Do(request)
	if err != nil {
		return nil, noResponse(err, wasSent.Load())
	}
	if m.path != livenessPath {
		t.learn(response.Header.Get(clusterHeader))
	}
	return response, nil
}

func (t *transport) header() http.Header {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.cluster == "" {
		return http.Header{}
	}
	return http.Header{clusterHeader: {t.cluster}}
}

// learn notes the id of a cluster, unless one is known, and returns the known id.
func (t *transport) learn(id string) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cluster = cmp.Or(t.cluster, id)
	return t.cluster
}

// current returns the link for a new attempt. The first link waits for DNS, unless ctx is done.
func (t *transport) current(ctx context.Context) *link {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.next.url == "" {
		t.mu.Unlock()
		select {
		case <-t.endpoints.lookups():
		case <-ctx.Done():
		}
		t.mu.Lock()
		t.next = cmp.Or(t.next, t.endpoints.all()[0])
	}
	if t.link == nil {
		t.link = t.connect(t.next)
	}
	return t.link
}

func (t *transport) connect(node endpoint) *link {
	l := &link{node: node, compared: make(chan struct{}), ready: make(chan struct{})}
	l.ctx, l.cancel = context.WithCancelCause(t.ctx)
	t.background.start(func() { t.drop(l, t.serve(l)) })
	return l
}

// mayUseBalancer reports whether the client was given only one URL, which has worked before.
func (t *transport) mayUseBalancer() bool { return len(t.endpoints.urls) == 1 && t.served.Load() > 0 }

// handshakeWait returns how long an attempt waits for a handshake before it starts another one.
func (t *transport) handshakeWait(timeout time.Duration) time.Duration {
	if t.mayUseBalancer() {
		return min(2*timeout, balancerWait)
	}
	return 2 * timeout // All clients of a failed node connect at the same time.
}

// replace drops a link whose handshake or response is overdue, when another one is ready or all have
// failed, unless ctx is done first. If the nodes are busy, new connections are even slower.
func (t *transport) replace(ctx context.Context, old *link, timeout time.Duration) {
	if !old.replacing.TryLock() {
		return
	}
	defer old.replacing.Unlock()
	last, reason := old.node, fmt.Errorf("%s: %w", old.node, errTimeout)
	handshakes := t.endpoints.count()
	if t.mayUseBalancer() {
		handshakes = max(handshakes, balancerHandshakes)
	}
	for i := int64(0); i < handshakes && old.ctx.Err() == nil; i++ {
		ended, node := newSignal(), t.endpoints.after(last, i == 0 && old.channel.Load() != nil)
		last = node
		t.background.start(func() {
			defer ended.send()
			t.moveTo(ctx, old, node, reason)
		})
		select {
		case <-ended:
		case <-time.After(t.handshakeWait(timeout)):
		}
		if ctx.Err() != nil {
			return
		}
	}
	t.drop(old, reason)
}

// moveTo opens a channel to a node, and uses it if old is still the current link then. It drops old
// if that is no longer current. ctx must end when old is dropped.
func (t *transport) moveTo(ctx context.Context, old *link, node endpoint, reason error) {
	l := t.connect(node)
	select {
	case <-l.ready:
	case <-ctx.Done():
		l.cancel(reason)
		return
	}
	t.mu.Lock()
	if t.link == old && l.channel.Load() != nil {
		t.link = l
	} else {
		l.cancel(reason)
	}
	isReplaced := t.link != old
	t.mu.Unlock()
	if isReplaced {
		t.drop(old, reason)
	}
}

// serve runs the channel of a link until it fails. Without a channel, the link uses HTTP.
func (t *transport) serve(l *link) error {
	// Without pauses, a crowd of new clients would use up the nodes with handshakes that never end.
	// The pause leaves the next call half of its time.
	pause := min(crowdPause, t.config.Timeout/2)
	client := *t.endpoints.client(l.node)
	for t.learn("") == "" && t.endpoints.count() > 1 {
		err := t.compareClusters(l, t.endpoints.all())
		if err == nil {
			client.Transport = sharedPool{client.Transport}
			break
		}
		if err != errNoTime || !sleep(l.ctx, backoff(pause, pause, 0)) {
			return err
		}
	}
	close(l.compared)
	setReady := sync.OnceFunc(func() { close(l.ready) })
	for {
		began := time.Now()
		ch, err := t.dial(l, &client)
		// A busy node closes handshakes for which it has no time. HTTP would need even more of them.
		hasNoResponse := errors.As(err, new(*url.Error))
		if errors.Is(err, context.DeadlineExceeded) || hasNoResponse && time.Since(began) > attemptTimeout {
			return fmt.Errorf("%s: %w", l.node, errTimeout)
		}
		l.channel.Store(ch)
		setReady()
		if err == nil {
			t.listener.connected()
			return fmt.Errorf("%s: %w", l.node, ch.serve())
		}
		t.config.Logger.Debug("coterie: no channel; using HTTP", "node", l.node.String(), "error", err)
		if !sleep(l.ctx, redialPause) {
			return context.Cause(l.ctx)
		}
	}
}

// leave sends new requests to the next node, and reports whether l was the current link.
func (t *transport) leave(l *link) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.link != l {
		return false
	}
	t.link, t.next = nil, t.endpoints.after(l.node, t.failures == 0 && t.served.Load() > 0)
	return true
}

// leaveFor sends new requests to this node, if l is the current link.
func (t *transport) leaveFor(l *link, node endpoint) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.link == l {
		t.link, t.next = nil, node
	}
}

// allowBusyMove reports whether the client may leave the busy node of l now. It counts one move
// for all calls that were refused there.
// Each move needs new connections. If all nodes are busy, their handshakes would keep new clients out.
// So a client has enough moves to reach each node once, and regains them slowly (a token bucket).
func (t *transport) allowBusyMove(l *link) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if l != t.link || l == t.lastBusy {
		return true
	}
	moves := max(t.endpoints.count(), 3) - 1 // One endpoint may be a load balancer.
	debt := max(time.Until(t.busyMovesRegained), 0) + busyMoveInterval
	if debt > time.Duration(moves)*busyMoveInterval {
		return false
	}
	t.busyMovesRegained, t.lastBusy = time.Now().Add(debt), l
	return true
}

// drop leaves a node, and ends all attempts there.
func (t *transport) drop(l *link, reason error) {
	wasCurrent := t.leave(l)
	l.cancel(reason)
	if !wasCurrent || t.ctx.Err() != nil {
		return
	}
	t.endpoints.closeIdleConnections()
	t.config.Logger.Debug("coterie: trying the next node", "error", reason)
	t.mu.Lock()
	t.failures++
	isNewOutage := !t.isOutage && t.failures > t.endpoints.count()
	t.isOutage = t.isOutage || isNewOutage
	t.mu.Unlock()
	if isNewOutage {
		t.config.Logger.Warn("coterie: the cluster is unavailable", "error", reason)
	}
}

func (t *transport) responded() {
	t.served.Add(1)
	t.slowness.Store(0)
	t.mu.Lock()
	wasOutage := t.isOutage
	t.failures, t.isOutage = 0, false
	t.mu.Unlock()
	if wasOutage {
		t.config.Logger.Info("coterie: the cluster is available again")
	}
}
