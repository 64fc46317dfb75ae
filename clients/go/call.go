package coterie

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"coterie/api"
)

const (
	// attemptTimeout is how long the first node has for its response, without the wait.
	attemptTimeout = 2 * time.Second
	// largeAttemptTimeout is the same for a request that is too large for the channel.
	largeAttemptTimeout = 5 * time.Second
	// A request that is refused after queuedTime has waited in the queue of a busy node.
	queuedTime = 500 * time.Millisecond
	// Pauses after all nodes have failed.
	firstPause   = 50 * time.Millisecond
	longestPause = time.Second
)

// A Response is the response to a request that has succeeded.
type Response struct {
	Status int
	// Body is JSON, or empty.
	Body json.RawMessage
	// Index is the log position that the response reflects.
	Index int64

	sent time.Time // when the successful attempt was sent
}

// Call sends an operation of the package [coterie/api], and returns its response. See [Client.Do].
func Call[R any](ctx context.Context, c *Client, op api.Operation[R]) (*R, error) {
	request, result := op.Request()
	response, err := c.Do(ctx, request)
	return decode(response, err, result)
}

// Do sends a request in its untyped form; [Call] is usually more convenient.
//
// After a failure, it repeats the request at other nodes, until its wait and [Config.Timeout] have
// passed. A write takes effect only once, because all attempts have the same idempotency key. The
// exception is a request that opens a session, such as an acquire with TTL: each attempt opens another.
// Sessions and grants that result from a request are not renewed or released by the client.
//
// At most 128 operations are in progress, fewer if they are large. The others wait in order of arrival,
// for as long as the cluster serves the earlier ones. In an overload, fewer are in progress, and while
// callers give up, the newest goes first. Waits, renewals, releases, and requests without [api.Request.Operation]
// are sent at once.
//
// The puts that goroutines start at the same moment share a request for each tube. Each has its own context and error.
func (c *Client) Do(ctx context.Context, request api.Request) (*Response, error) {
	return c.do(ctx, request, c.config.Timeout)
}

func (c *Client) do(ctx context.Context, request api.Request, timeout time.Duration) (_ *Response, err error) {
	encode, isWindowed := c.encode, request.Operation != "" && request.Wait <= 0 && !request.Urgent
	if isWindowed {
		encode = c.encodeInTurn
	}
	m, err := encode(request)
	if err != nil {
		return nil, err
	}
	if isWindowed && m.operation == "putJob" && m.key == "" && m.authorization == "" {
		if response, err := c.combine(ctx, m); err != errAlone {
			return response, err
		}
	}
	if isWindowed {
		p := c.window.add(m)
		defer func() { c.window.leave(p, err) }()
		if timeout, err = c.waitForPlace(ctx, p, timeout); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, m.wait+timeout, ErrUnavailable)
	defer cancel()
	for {
		keyed, done := processSlots.withKey(request, timeout)
		m.key = keyed.IdempotencyKey
		response, err := c.sendMessage(ctx, m, attemptTimeout)
		done()
		// A failed node has removed the request from its queue.
		if !hasCode(err, api.ErrWithdrawn) || request.IdempotencyKey != "" {
			return response, err
		}
	}
}

// waitForPlace returns the rest of the timeout when a call has entered the window.
func (c *Client) waitForPlace(ctx context.Context, p *place, timeout time.Duration) (time.Duration, error) {
	queued, cancel := either(ctx, c.handingOver) // until then, handlers may clean up
	defer cancel()
	return c.window.wait(queued, p, timeout)
}

// send repeats a request until a node serves or refuses it, or ctx is done. The first node has
// timeout for its response; the time doubles whenever it is not enough.
func (c *Client) send(ctx context.Context, request api.Request, timeout time.Duration) (*Response, error) {
	m, err := c.encode(request)
	if err != nil {
		return nil, err
	}
	return c.sendMessage(ctx, m, timeout)
}

func (c *Client) sendMessage(ctx context.Context, m message, timeout time.Duration) (*Response, error) {
	ctx, cancel := either(ctx, c.ctx)
	defer cancel()
	// Changes of the cluster itself have no idempotency keys, and may take long.
	isRead := m.method == http.MethodGet
	isRepeatable := isRead || !strings.HasPrefix(m.path, "/v1/cluster/")
	timeout = min(timeout, c.config.Timeout/3)
	if len(m.body) > operationBytesMax {
		// A busy node needs time to read it, before its second in the queue. A timeout would leave the outcome unknown.
		timeout = min(largeAttemptTimeout, c.config.Timeout/2)
	}
	if !isRepeatable {
		timeout = c.config.Timeout
	}
	last := *noResponse(errors.New("the request was not sent"), false)
	isUnknown := false  // an attempt may have taken effect
	served := int64(-1) // by the cluster, at the last refusal for lack of capacity
	began := time.Now()
	for attempts := int64(1); ctx.Err() == nil; attempts++ {
		if isUnknown && mayBeForgotten(m.key, began) {
			last.causes = []error{ErrUnavailable}
			return nil, &last
		}
		sent := time.Now()
		l := c.transport.current(ctx)
		response, problem := c.transport.attempt(ctx, l, m, timeout)
		c.noteToken(m, problem)
		if problem == nil {
			response.sent = sent
			return response, nil
		}
		if errors.Is(context.Cause(ctx), problem) {
			break // The attempt was not sent, and this is the error of another call.
		}
		if problem == errTooLate {
			return nil, last.endedBy(ErrUnavailable, nil)
		}
		if problem.Code != "" || ctx.Err() == nil || attempts == 1 {
			last = *problem
		}
		isUnknown = !isRead && !problem.isOutcome() && (isUnknown || !problem.Definite)
		last.Definite = !isUnknown
		m.progress.failed(last)
		stays := problem.isLimit()
		if problem.Code == api.ErrOverloaded && !m.isUrgent {
			// A node that serves other calls is only busy, and new connections would add to the load.
			before := served
			served = c.transport.served.Load()
			wasQueued := time.Since(sent) >= queuedTime
			if stays = served > before || wasQueued && !c.transport.allowBusyMove(l); !stays {
				served = -1 // The next node gets a pause and a repeat, too.
			}
			if stays && isTooLate(ctx, time.Since(sent)) {
				return nil, last.endedBy(ErrUnavailable, nil)
			}
			m.needs = 2 * time.Since(sent)
		}
		if isUnknown {
			m.needs = 0 // Only another attempt can bring the outcome.
		}
		if !stays && isNodeFailure(problem) && ctx.Err() == nil {
			c.transport.drop(l, fmt.Errorf("%s: %s", l.node, problem.Detail))
		}
		nodes := c.transport.endpoints.count()
		tryNext := isNodeFailure(problem) && (problem.Code != api.ErrWrongCluster || attempts < nodes)
		if ctx.Err() == nil && !stays && (!tryNext || isUnknown && !isRepeatable) {
			return nil, &last
		}
		if time.Since(sent) >= m.wait+timeout {
			timeout = min(2*timeout, c.config.Timeout)
		}
		// A node without a leader may be cut off from the others, so ask all before a pause.
		if stays || attempts%nodes == 0 {
			pause := backoff(firstPause, longestPause, (attempts-1)/nodes)
			sleep(ctx, max(pause, min(problem.retryAfter, longestPause)))
		}
	}
	return nil, c.givenUp(ctx, last)
}

// givenUp returns the error of a call whose context is done, given its last failure.
func (c *Client) givenUp(ctx context.Context, last Error) *Error {
	cause := context.Cause(ctx)
	if cause == ErrUnavailable && last.isLimit() {
		return &last
	}
	// An attempt that the end of the call has cut short would only repeat the cause.
	last.Detail = strings.Replace(last.Detail, ErrUnavailable.Error(), "no response in time", 1)
	if last.Code == "" && isAny(cause, ErrUnavailable, context.DeadlineExceeded) && last.Definite {
		last.Detail += "; " + c.unreachableHint()
	}
	return last.endedBy(cause, ctx.Err())
}

// errTooLate means that an attempt was not sent, because it had less time than its message needs.
var errTooLate = &Error{Detail: "no time for another attempt", Definite: true, Retryable: true}

// isTooLate reports whether a repeat would still wait in the queue of a busy node at the deadline, given
// the time until its last refusal. The repeat would only add load, and make the outcome unknown.
func isTooLate(ctx context.Context, waited time.Duration) bool {
	deadline, ok := ctx.Deadline()
	return ok && waited >= queuedTime && time.Until(deadline) < longestPause+2*waited
}

// unreachableHint returns what to do if no node responds.
func (c *Client) unreachableHint() string {
	return "check that the cluster runs at " + strings.Join(c.config.Endpoints, ", ") +
		" (Config.Endpoints or COTERIE_ENDPOINTS; with TLS, also set COTERIE_CA); for development, start one with: coterie dev"
}

// insist gives a write an idempotency key, and repeats it.
func (c *Client) insist(ctx context.Context, request api.Request) (*Response, error) {
	request, done := processSlots.withKey(request, outcomeTimeout)
	defer done()
	return c.repeat(ctx, request)
}

// repeat sends a request until its outcome is final, or ctx is done. Unlike send, it also outlasts
// the refusals of a node, such as that of a token that is being replaced. It has no time limit,
// so the request must do no harm if it takes effect twice.
func (c *Client) repeat(ctx context.Context, request api.Request) (*Response, error) {
	for {
		response, err := c.send(ctx, request, attemptTimeout)
		problem, ok := asError(err)
		if !ok || problem.isFinal() || c.ctx.Err() != nil || !sleep(ctx, longestPause/2) {
			return response, err
		}
	}
}

// A message is an encoded request.
type message struct {
	method, path, key string
	body              json.RawMessage
	needs             time.Duration // it is not sent with less time until its deadline
	wait              time.Duration
	authorization     string
	operation         string
	params            map[string]string
	isUrgent, renews  bool
	closesConnection  bool
	progress          *progress // nil unless it has the puts of several callers
}

// encodeInTurn encodes one request at a time. Thousands of busy goroutines would delay the renewals.
func (c *Client) encodeInTurn(request api.Request) (message, error) {
	c.encoding.Lock()
	defer c.encoding.Unlock()
	return c.encode(request)
}

func (c *Client) encode(request api.Request) (m message, err error) {
	m = message{method: request.Method, path: request.Path, key: request.IdempotencyKey,
		wait: max(request.Wait, 0), authorization: request.Authorization,
		operation: request.Operation, params: request.Params, isUrgent: request.Urgent, renews: request.Renews}
	isInvalid := func(r rune) bool { return r <= ' ' || r > '~' }
	if m.method == "" || !strings.HasPrefix(m.path, "/") || strings.ContainsFunc(m.method+m.path, isInvalid) {
		return m, fmt.Errorf("coterie: invalid request %q %q; expected a method and a percent-encoded path", m.method, m.path)
	}
	if len(m.key) > 255 || strings.ContainsFunc(m.key, isInvalid) {
		return m, fmt.Errorf("coterie: invalid idempotency key %q; expected up to 255 visible ASCII characters", m.key)
	}
	if request.Body != nil {
		if m.body, err = api.Marshal(request.Body); err != nil {
			return m, fmt.Errorf("coterie: invalid request: %w", err)
		}
	}
	return m, nil
}

func requestOf[R any](op api.Operation[R]) api.Request {
	request, _ := op.Request()
	return request
}

// decode stores the body of a response in result, unless there is an error.
func decode[R any](response *Response, err error, result *R) (*R, error) {
	if err != nil {
		return nil, err
	}
	if len(response.Body) > 0 {
		if err := json.Unmarshal(response.Body, result); err != nil {
			return nil, noResponse(fmt.Errorf("invalid response: %w", err), true)
		}
	}
	return result, nil
}
