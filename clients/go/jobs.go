package coterie

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"coterie/api"
)

// A Job is an attempt at a job, which [api.PutJob] has put into a tube. A unit test can pass a
// literal to a handler.
type Job struct {
	held
	ID   int64
	Tube string
	Body api.Payload
	// Token is the fencing token of this attempt.
	Token int64
	// Attempt is the number of this attempt, from 1. Failures is the number of failed ones.
	Attempt, Failures int64
	// Group is the group of the job, or empty.
	Group string
	// Result is set by the handler: text, bytes, or a value that encoding/json can encode, of at most
	// 16 KiB. It is stored if the job is kept; see [api.PutJob] and [api.GetJob]. If it cannot be
	// stored, this is logged, and the job is done without it.
	Result any
}

// WorkerConfig configures [Client.NewWorker].
type WorkerConfig struct {
	// Tubes are the tubes to take jobs from. At least one is required.
	Tubes []string
	// Concurrency is the number of jobs at the same time. The default is 1.
	Concurrency int
	Retries     Retries
}

// NewWorker returns a service that reserves jobs, and calls handle for each in a goroutine. The
// reservation is renewed until handle returns; if it is lost, the context is cancelled.
//
// If handle returns nil, the job is deleted. If it returns an error or panics, the job is attempted
// again after a pause. It is buried after a [Permanent] error or too many failures; a job with a
// dead letter has its own limit. If the context was cancelled, the result does not count, and the
// job is released for another attempt.
func (c *Client) NewWorker(config WorkerConfig, handle func(context.Context, *Job) error) *Service {
	if config.Concurrency < 0 || config.Retries.Delay < 0 {
		return c.newService(refuseNegative)
	}
	config.Concurrency = max(config.Concurrency, 1)
	return c.newService((&worker{c, config, handle}).run)
}

type worker struct {
	client *Client
	config WorkerConfig
	handle func(context.Context, *Job) error
}

func (w *worker) run(ctx, accepting context.Context) error {
	var attempts sync.WaitGroup
	defer attempts.Wait()
	busy := make(chan struct{}, w.config.Concurrency)
	for accepting.Err() == nil {
		// Wait for a free slot. Only this goroutine fills slots.
		select {
		case busy <- struct{}{}:
			<-busy
		case <-accepting.Done():
			return nil
		}
		sent := time.Now()
		jobs, err := w.reserve(accepting, min(cap(busy)-len(busy), 1000))
		for _, job := range jobs {
			busy <- struct{}{}
			spawn(&attempts, func() {
				defer func() { <-busy }()
				w.process(ctx, job, sent)
			})
		}
		if err != nil && !isAny(err, api.ErrWithdrawn, api.ErrGrantEnded) {
			if err := w.client.pauseAfter(accepting, err); err != nil {
				return err
			}
		}
	}
	return nil
}

// reserve waits for jobs until ctx is done.
func (w *worker) reserve(ctx context.Context, limit int) ([]api.Reservation, error) {
	c := w.client
	op := api.ReserveFromTubes{Tubes: w.config.Tubes, Limit: int64(limit), Wait: pollMax}
	request, done := c.slots.withKey(requestOf(op))
	defer done()
	response, err := c.send(ctx, request, attemptTimeout)
	reserved, err := decode(response, err, new(api.Reserved))
	if err == nil && ctx.Err() == nil {
		return reserved.Jobs, nil
	}
	// Jobs that no handler gets would otherwise wait for the end of their TTR.
	cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	if !isDefinite(err) {
		op.Wait = 0
		response, err := c.settle(cleanup, request, requestOf(op))
		reserved, _ = decode(response, err, new(api.Reserved))
	}
	if reserved != nil {
		for _, job := range reserved.Jobs {
			c.insist(cleanup, requestOf(api.ReleaseJob{Job: job.Job, Token: job.Token}))
		}
	}
	return nil, err
}

// process runs an attempt at a job whose request was first sent at sent.
func (w *worker) process(ctx context.Context, r api.Reservation, sent time.Time) {
	c, name := w.client, fmt.Sprintf("job %d", r.Job)
	cleanup, cancel := linger(ctx)
	defer cancel()
	touch := func(ctx context.Context, timeout time.Duration) (term, error) {
		response, err := c.send(ctx, requestOf(api.TouchJob{Job: r.Job, Token: r.Token}), timeout)
		touched, err := decode(response, err, new(api.Touched))
		if isAny(err, api.ErrStaleToken, api.ErrNotReserved, api.ErrJobNotFound) {
			return term{}, lost("%s: %w", name, err)
		} else if err != nil {
			return term{}, err
		}
		return term{response.sent, milliseconds(touched.ExpiresInMs)}, nil
	}
	first := term{sent, milliseconds(r.TTRMs)}
	outcome, timeout := errInterrupted, c.config.Timeout
	var result any
	if r.DeadLetter == nil && w.config.Retries.isExhausted(r.Failures) {
		outcome = errExhausted
	} else if first, err := c.renewBeforeUse(ctx, first, first.interval(), touch); err == nil {
		l := c.startLease(context.WithoutCancel(ctx), name, first, touch)
		job := &Job{held: l.hold(ctx), ID: r.Job, Tube: r.Tube, Body: r.Body, Token: r.Token,
			Attempt: r.Attempt, Failures: r.Failures, Group: r.Group}
		outcome = job.attempt(ctx, func(ctx context.Context) error { return w.handle(ctx, job) })
		l.cancel(ErrReleased)
		if r.KeepMs > 0 {
			result = job.Result
		}
		timeout = max(timeout, l.current().left())
	}
	cleanup, cancel = context.WithTimeout(cleanup, timeout)
	defer cancel()
	if err := w.end(cleanup, w.conclusion(r, outcome), result, outcome); err != nil && outcome != errInterrupted {
		c.config.Logger.Warn("coterie: cannot end an attempt; there may be another", "job", r.Job, "error", err)
	}
}

// resultJSONMax is the length of the largest result in JSON, where a byte can take six.
const resultJSONMax = 6*16*1024 + 1024

// end sends the request that ends an attempt, with its result or the stack of its panic. If these
// cannot be stored, it is sent without them, because finished work must not be repeated.
func (w *worker) end(ctx context.Context, plain api.Request, result any, outcome error) error {
	var panicked panicError
	errors.As(outcome, &panicked)
	// The cluster keeps the end of a traceback, but a Go stack starts with the cause.
	stack := fmt.Sprintf("%.4000s", panicked.stack)
	detailed := plain
	switch op := plain.Body.(type) {
	case api.DeleteJob:
		op.Result = result
		detailed.Body = op
	case api.ReleaseJob:
		op.Traceback = stack
		detailed.Body = op
	case api.BuryJob:
		op.Traceback = stack
		detailed.Body = op
	}
	if outcome == nil && result != nil || stack != "" {
		encoded, err := json.Marshal(detailed.Body)
		if len(encoded) > resultJSONMax {
			err = api.ErrTooLarge
		} else if err == nil {
			if _, err = w.client.insist(ctx, detailed); !isAny(err, api.ErrBadRequest, api.ErrTooLarge) {
				return err
			}
		}
		w.client.config.Logger.Error("coterie: cannot store a result or a traceback", "request", plain.Path, "error", err)
	}
	_, err := w.client.insist(ctx, plain)
	return err
}

// errExhausted is the outcome of an attempt that does not start, because too many have failed. They
// may have killed their processes.
var errExhausted = errors.New("too many attempts have failed")

// conclusion logs the outcome of an attempt, and returns the request that ends it.
func (w *worker) conclusion(r api.Reservation, outcome error) api.Request {
	switch outcome {
	case nil:
		return requestOf(api.DeleteJob{Job: r.Job, Token: &r.Token})
	case errInterrupted:
		return requestOf(api.ReleaseJob{Job: r.Job, Token: r.Token})
	}
	c, retries := w.client, w.config.Retries
	log := c.config.Logger.With("job", r.Job, "tube", r.Tube, "attempt", r.Attempt, "error", outcome)
	if outcome == errExhausted {
		// Without an error, the job keeps that of its last attempt.
		log.Error("coterie: buried a job")
		return requestOf(api.BuryJob{Job: r.Job, Token: &r.Token})
	}
	if isPermanent(outcome) || r.DeadLetter == nil && retries.isExhausted(r.Failures+1) {
		log.Error("coterie: buried a job")
		return requestOf(api.BuryJob{Job: r.Job, Token: &r.Token, Error: c.describe(outcome)})
	}
	delay := retries.delay(r.Failures, time.Hour)
	log.Error("coterie: a job has failed", "retry_in", delay)
	return requestOf(api.ReleaseJob{Job: r.Job, Token: r.Token, Delay: delay, Error: c.describe(outcome)})
}
