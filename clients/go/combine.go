package coterie

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"time"

	"coterie/api"
)

const (
	// A node puts combinedMax jobs in one step.
	combinedMax = 100
	// With combinedBytesMax, such a request still fits into the window.
	combinedBytesMax = 32 << 10
)

var (
	// errAlone means that a put was not combined, and that its caller has to send it.
	errAlone = errors.New("the put goes alone")
	// errStartAgain means that the remaining puts of a request need a new one.
	errStartAgain = errors.New("a put has left its request")
)

// A combiner has the requests that further puts can still join, by tube.
type combiner struct {
	mu   sync.Mutex
	open map[string]*combinedPuts
}

// combinedPuts are the single puts to a tube that have started at one moment, and share a request.
//
// A cancelled put leaves the request if no attempt can have taken effect; the others then start again with a
// new key. Otherwise, the request is repeated unchanged, so that no job is stored twice.
type combinedPuts struct {
	tube string
	// The number and the bytes of the puts that have joined it. While it is open, the combiner's mutex guards them.
	joined, size int
	// ctx is done when no caller waits any more.
	ctx    context.Context
	cancel context.CancelFunc

	mu       sync.Mutex
	waiting  []*combinedPut
	progress *progress // of the attempts with the current key; nil before them
}

type combinedPut struct {
	body     []byte
	done     chan struct{} // closed when response and err are set
	response *Response
	err      error
}

// combine sends a put together with the others of this moment, or returns errAlone if there are none.
func (c *Client) combine(ctx context.Context, m message) (*Response, error) {
	if ctx.Err() != nil {
		return nil, errAlone
	}
	put := &combinedPut{body: m.body, done: make(chan struct{})}
	puts, isFirst := c.combiner.join(m.params["tube"], put)
	if isFirst {
		if c.combiner.close(puts) == 1 {
			puts.cancel()
			return nil, errAlone
		}
		if !c.background.start(func() { c.sendCombined(puts) }) {
			puts.end(errAlone)
		}
	}
	select {
	case <-put.done:
	case <-ctx.Done():
		if last, hasLeft := puts.leave(put); hasLeft {
			return nil, c.givenUp(ctx, last)
		}
	}
	return put.response, put.err
}

// join adds a put to the open request of its tube, or to a new one, which the caller then has to close.
func (b *combiner) join(tube string, put *combinedPut) (puts *combinedPuts, isFirst bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	puts = b.open[tube]
	if isFirst = puts == nil || puts.joined == combinedMax || puts.size+len(put.body) > combinedBytesMax; isFirst {
		puts = &combinedPuts{tube: tube}
		puts.ctx, puts.cancel = context.WithCancel(context.Background())
		b.open[tube] = puts
	}
	puts.joined, puts.size = puts.joined+1, puts.size+len(put.body)
	puts.mu.Lock()
	defer puts.mu.Unlock()
	puts.waiting = append(puts.waiting, put)
	return puts, isFirst
}

// close ends the moment of a request, and returns how many puts have joined it. Like a worker with its
// deletes, it lets other goroutines run for as long as that brings more, and never waits for a timer.
func (b *combiner) close(puts *combinedPuts) int {
	for before := 1; ; {
		runtime.Gosched()
		b.mu.Lock()
		joined := puts.joined
		if joined == before && b.open[puts.tube] == puts {
			delete(b.open, puts.tube)
		}
		b.mu.Unlock()
		if joined == before {
			return joined
		}
		before = joined
	}
}

// leave removes a put whose context is done, unless it has its result. It returns the last failure of its request.
func (g *combinedPuts) leave(put *combinedPut) (last Error, hasLeft bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	at := slices.Index(g.waiting, put)
	if at < 0 {
		return last, false
	}
	// The first put stays until the request is closed, so no put can join a request that has been cancelled.
	if g.waiting = slices.Delete(g.waiting, at, at+1); len(g.waiting) == 0 {
		defer g.cancel()
	}
	return g.progress.withdraw(), true
}

// end gives all puts that still wait the same error.
func (g *combinedPuts) end(err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, put := range g.waiting {
		put.err = err
		close(put.done)
	}
	g.waiting = nil
	g.cancel()
}

// sendCombined sends the puts after all earlier calls, and gives each its result.
func (c *Client) sendCombined(g *combinedPuts) {
	p := c.window.addPuts(g.tube, g.joined, g.size)
	timeout, err := c.waitForPlace(g.ctx, p, c.config.Timeout)
	if err == nil {
		ctx, cancel := context.WithTimeoutCause(g.ctx, timeout, ErrUnavailable)
		defer cancel()
		for err = errStartAgain; err == errStartAgain; {
			err = c.sendWaiting(ctx, g, timeout)
		}
	}
	c.window.leave(p, err)
	if isCausedByOneJob(err) {
		err = errAlone
	}
	g.end(err)
}

// sendWaiting sends the puts that still wait, with one key. It returns the error of the whole request.
func (c *Client) sendWaiting(ctx context.Context, g *combinedPuts, timeout time.Duration) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	g.mu.Lock()
	puts := slices.Clone(g.waiting)
	progress := &progress{cancel: cancel, last: g.progress.withdraw()}
	g.progress = progress
	g.mu.Unlock()

	bodies := make([][]byte, len(puts))
	for i, put := range puts {
		bodies[i] = put.body
	}
	request, done := processSlots.withKey(putRequest(g.tube, bodies), timeout)
	defer done()
	m, err := c.encode(request)
	if err != nil {
		return errAlone
	}
	m.progress = progress
	response, err := c.sendMessage(ctx, m, attemptTimeout)
	if err != nil && context.Cause(ctx) == errStartAgain {
		return errStartAgain
	}
	answers, err := answersOf(response, err, len(puts))
	if err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	var again []*combinedPut
	for i, put := range puts {
		refusal := refusalIn(answers[i])
		// The rate of a role can allow only some of them at once. The others stay for the next request.
		if hasCode(refusal, api.ErrTooMuchWork) {
			if slices.Contains(g.waiting, put) {
				again = append(again, put)
			}
			continue
		}
		if put.err = refusal; refusal == nil {
			put.response = &Response{Status: answers[i].Status, Body: answers[i].Body, Index: response.Index}
		}
		close(put.done)
	}
	if g.waiting, g.progress = again, nil; again != nil {
		return errStartAgain
	}
	return nil
}

// progress is the state of the attempts with one key. Its methods accept nil, for a request of a single caller.
type progress struct {
	cancel context.CancelCauseFunc

	mu          sync.Mutex
	last        Error // the last failure; it is definite while no attempt may take effect
	isWithdrawn bool
}

// maySend reports whether an attempt may be written to its connection now.
func (p *progress) maySend() bool {
	if p == nil {
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.isWithdrawn {
		p.last = *noResponse(errors.New("no response yet"), true)
	}
	return !p.isWithdrawn
}

// failed notes the end of an attempt. The error is definite only if all attempts were without effect.
func (p *progress) failed(last Error) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.isWithdrawn {
		p.last = last
	}
}

// withdraw ends all attempts if none may take effect. It returns the last failure, which is definite in that case.
func (p *progress) withdraw() Error {
	if p == nil {
		return *noResponse(errors.New("the request was not sent"), false)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.last.Definite {
		p.isWithdrawn = true
		p.cancel(errStartAgain)
	}
	return p.last
}
