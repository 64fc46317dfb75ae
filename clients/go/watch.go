package coterie

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"coterie/api"
)

// Resync is the value of What in an event which reports that events were lost. Read the current
// state again; the watch continues after the Index of this event.
const Resync = "resync"

// silenceMax is how long a stream may be silent. A node sends something every five seconds.
const silenceMax = 8 * time.Second

// Watch yields the new events of an object, such as "/locks/orders", or of all objects below a
// path that ends with "/" or "*". It starts when the loop starts.
//
// Events are in log order. After a failure, the watch resumes at another node without missing or
// repeating any; if no node has them any more, it yields a [Resync]. It ends with an error when ctx
// is done, the client is closed, or the cluster refuses it for good; see [Config.Token].
func (c *Client) Watch(ctx context.Context, path string) iter.Seq2[api.WatchEvent, error] {
	return c.WatchAfter(ctx, path, -1)
}

// WatchAfter is like [Client.Watch], but starts after a log position, such as [Response.Index] or
// the Index of an event.
func (c *Client) WatchAfter(ctx context.Context, path string, after int64) iter.Seq2[api.WatchEvent, error] {
	return func(yield func(api.WatchEvent, error) bool) {
		ctx, cancel := either(ctx, c.closing)
		defer cancel()
		w := &watch{client: c, path: path, after: after, yield: yield}
		if err := w.run(ctx); err != errBreak {
			yield(api.WatchEvent{}, err)
		}
	}
}

// errBreak means that the caller has left its loop.
var errBreak = errors.New("break")

// A watch reads server-sent events. It has a connection of its own, so that a caller that reads
// slowly does not delay the responses on the channel.
type watch struct {
	client *Client
	path   string
	yield  func(api.WatchEvent, error) bool

	after    int64 // all events up to this position were yielded; negative before the first stream
	last     api.WatchEvent
	resyncs  int64 // nodes in a row that lack the events after the position
	failures int64 // streams in a row without progress
}

func (w *watch) run(ctx context.Context) error {
	t := w.client.transport
	// This finds a node that responds, and the id of the cluster.
	if _, err := w.client.read(ctx, api.Request{Method: http.MethodGet, Path: "/v1/whoami"}); err != nil {
		return err
	}
	for node := t.current(ctx).node; ctx.Err() == nil; node = t.endpoints.after(node, w.failures <= 1) {
		err := w.read(ctx, node)
		if w.client.awaitsToken(err) {
			sleep(ctx, retryPause)
			continue
		}
		w.failures++
		nodes := t.endpoints.count()
		problem, ok := asError(err)
		isWrongCluster := errors.Is(err, api.ErrWrongCluster)
		if err == errBreak || ok && !problem.Retryable && (!isWrongCluster || w.failures >= nodes) {
			return err
		}
		if w.failures%nodes == 0 {
			sleep(ctx, backoff(firstPause, longestPause, w.failures/nodes-1))
		}
	}
	return context.Cause(ctx)
}

// read yields the events of one stream, until it ends.
func (w *watch) read(ctx context.Context, node endpoint) error {
	query := url.Values{"path": {w.path}}
	if w.after >= 0 {
		query.Set("after", strconv.FormatInt(w.after, 10))
	}
	t, m := w.client.transport, message{method: http.MethodGet, path: "/v1/watch?" + query.Encode()}
	if problem := t.authorize(&m); problem != nil {
		return problem
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silence := time.AfterFunc(attemptTimeout<<min(w.failures/t.endpoints.count(), 2), cancel)
	defer silence.Stop()
	response, problem := t.open(ctx, node, m)
	if problem != nil {
		return problem
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(io.LimitReader(response.Body, responseBytesMax))
		return problemOf(response.StatusCode, body)
	}
	w.client.tokenState.Store(tokenAccepted)
	fields := map[string]string{}
	lines := bufio.NewScanner(response.Body)
	for lines.Buffer(nil, 1<<20); lines.Scan(); silence.Reset(silenceMax) {
		if line := lines.Text(); line != "" {
			name, value, _ := strings.Cut(line, ":")
			fields[name] = strings.TrimPrefix(value, " ")
			continue
		}
		silence.Stop() // the caller may take its time
		if err := w.receive(fields["event"], fields["id"], []byte(fields["data"])); err != nil {
			return err
		}
		clear(fields)
	}
	return lines.Err()
}

// receive handles a server-sent event. Only the last one of a log entry has a position as its id.
func (w *watch) receive(name, id string, data []byte) error {
	var event api.WatchEvent
	var err error
	switch name {
	case "": // a heartbeat
	case "bye":
		return io.EOF
	case "open":
		var opened api.WatchOpened
		if err = json.Unmarshal(data, &opened); err == nil && w.after < 0 {
			w.after = opened.After
		}
		return err
	case Resync:
		// A node that has restarted has fewer events than the others.
		if w.resyncs++; w.resyncs < w.client.transport.endpoints.count() {
			return io.EOF
		}
		var resync api.WatchResync
		err = json.Unmarshal(data, &resync)
		event, id = api.WatchEvent{What: Resync, Index: resync.From}, strconv.FormatInt(resync.From, 10)
	default:
		err = json.Unmarshal(data, &event)
	}
	if err != nil {
		return err
	}
	w.resyncs, w.failures = 0, 0
	if position, err := strconv.ParseInt(id, 10, 64); err == nil {
		w.after = max(w.after, position) // this node may be behind the last one
	}
	if name == Resync || event.Index > w.last.Index || event.Index == w.last.Index && event.Seq > w.last.Seq {
		if name != Resync {
			w.last = event
		}
		if !w.yield(event, nil) {
			return errBreak
		}
	}
	return nil
}
