package coterie

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"coterie/api"
)

// A Job is an attempt at a job, which [api.PutJob] has put into a tube. A unit test can pass a
// literal to a handler.
type Job struct {
	held
	ID   int64
	Tube string
	// Name is what the job does, or empty.
	Name string
	// Body has the bytes of a JSON body as they were put.
	Body api.Payload
	// Token is the fencing token of this attempt.
	Token int64
	// Attempt is the number of this attempt, from 1. Failures is the number of failed ones that count
	// towards MaxFailures.
	Attempt, Failures int64
	// MaxFailures is the number of failures after which the job is given up; 0 means no limit.
	MaxFailures int64
	// Group is the group of the job, or empty.
	Group string
	// CreatedAt is when the job was put. DueAt is its date, the time of its schedule, or the end of its
	// first delay. A retry changes neither.
	CreatedAt, DueAt time.Time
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
	// MaxRunTime limits each attempt; by default, there is no limit. At the limit, the context is
	// cancelled, and the attempt has failed unless the handler returns nil. It keeps its job until it
	// returns. If it still runs a minute later, the worker logs an error and takes no new jobs, and
	// [Service.Run] returns an error when the other handlers have returned.
	MaxRunTime time.Duration
}

// NewWorker returns a service that reserves jobs, and calls handle for each in a goroutine. The
// reservation is renewed until handle returns; if it is lost, the context is cancelled.
//
// If handle returns nil, the job is done, even if the context was cancelled. After an error or a panic,
// the tube decides when there is another attempt; see [api.RetrySettings]. [Permanent] gives the job up
// now, and [Postpone] delays it. An error after the worker was stopped does not count as a failure.
func (c *Client) NewWorker(config WorkerConfig, handle func(context.Context, *Job) error) *Service {
	return c.newAttemptService(config.Concurrency, config.MaxRunTime, func(ctx, accepting context.Context, h *handlers) error {
		(&worker{handlers: h, tubes: config.Tubes, handle: handle}).run(ctx, accepting)
		return nil
	})
}

type worker struct {
	*handlers
	tubes  []string
	handle func(context.Context, *Job) error
	// The numbers of attempts before and after their deletes were queued.
	running, deleting atomic.Int64
}

func (w *worker) run(ctx, accepting context.Context) {
	var attempts sync.WaitGroup
	defer attempts.Wait()
	for accepting.Err() == nil {
		// Each slot may have one delete in progress, which can share a log entry with the next reserve.
		free := w.free(int(w.running.Load()) + max(int(w.deleting.Load())-w.concurrency, 0))
		if free == 0 {
			select {
			case <-w.ended:
			case <-accepting.Done():
			}
			continue
		}
		sent := time.Now()
		jobs, err := w.reserve(accepting, min(free, 1000))
		for _, job := range jobs {
			w.running.Add(1)
			spawn(&attempts, func() {
				defer w.ended.send()
				w.process(ctx, job, sent)
			})
		}
		if err != nil && !isAny(err, api.ErrWithdrawn, api.ErrGrantEnded) {
			if err := w.client.pauseAfter(accepting, err); err != nil {
				w.fail(err)
				return
			}
		}
	}
}

// reserve waits for jobs until ctx is done.
func (w *worker) reserve(ctx context.Context, limit int) ([]api.Reservation, error) {
	c := w.client
	op := api.ReserveFromTubes{Tubes: w.tubes, Limit: int64(limit), Wait: pollMax, Worker: workerName()}
	request, done := c.slots.withKey(requestOf(op), outcomeTimeout)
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
	if first, err := c.renewBeforeUse(ctx, first, first.interval(), touch); err == nil {
		l := c.startLease(context.Background(), name, first, touch)
		job := &Job{held: l.hold(ctx), ID: r.Job, Tube: r.Tube, Name: r.Name, Body: r.Body, Token: r.Token,
			Attempt: r.Attempt, Failures: r.Failures, MaxFailures: r.MaxFailures, Group: r.Group,
			CreatedAt: time.UnixMilli(r.CreatedAtMs), DueAt: time.UnixMilli(r.DueAtMs)}
		outcome = w.attempt(ctx, name, &job.held, false, func(ctx context.Context) error { return w.handle(ctx, job) })
		l.cancel(ErrReleased)
		if outcome == nil {
			result = job.Result // otherwise, the handler may still write it
		}
		timeout = max(timeout, l.current().left())
	}
	if outcome == nil {
		// A reserve that overtakes the delete would skip the next job of an ordered group.
		freeSlot := sync.OnceFunc(func() {
			w.deleting.Add(1)
			w.running.Add(-1)
			w.ended.send()
		})
		defer w.deleting.Add(-1)
		defer freeSlot()
		ctx = context.WithValue(ctx, onQueued{}, freeSlot)
	} else {
		defer w.running.Add(-1)
	}
	cleanup, cancel := linger(ctx)
	defer cancel()
	cleanup, cancel = context.WithTimeout(cleanup, timeout)
	defer cancel()
	if err := w.report(cleanup, r, outcome, result); err != nil && outcome != errInterrupted {
		c.config.Logger.Warn("coterie: cannot end an attempt; there may be another", "job", r.Job, "error", err)
	}
}

// resultJSONMax is the length of the largest result in JSON, where a byte can take six.
const resultJSONMax = 6*16*1024 + 1024

// report sends the outcome of an attempt. The tube decides what follows from a failure.
func (w *worker) report(ctx context.Context, r api.Reservation, outcome error, result any) error {
	if outcome == nil {
		op := api.DeleteJob{Job: r.Job, Token: &r.Token}
		plain := requestOf(op)
		op.Result = result
		return w.end(ctx, plain, requestOf(op), result != nil && r.KeepMs > 0)
	}
	if h, ok := outcome.(handover); ok {
		_, err := w.client.insist(ctx, requestOf(api.ReleaseJob{Job: r.Job, Token: r.Token, Delay: handoverDelay, Error: h.failure}))
		return err
	}
	var later PostponeError
	if errors.As(outcome, &later) {
		_, err := w.client.insist(ctx, requestOf(api.ReleaseJob{Job: r.Job, Token: r.Token, Delay: later.Delay}))
		return err
	}
	next := "retrying"
	if isPermanent(outcome) || (r.MaxFailures > 0 && r.Failures+1 >= r.MaxFailures) {
		next = "failed"
	}
	w.client.config.Logger.Error("coterie: an attempt at a job has failed", "job", r.Job, "tube", r.Tube, "error", outcome,
		"failures", r.Failures+1, "max_failures", r.MaxFailures, "next_state", next)
	failure := w.client.describe(outcome)
	failed := func(stack string) api.Request {
		if isPermanent(outcome) {
			return requestOf(api.FailJob{Job: r.Job, Token: &r.Token, Error: failure, Traceback: stack})
		}
		return requestOf(api.ReleaseJob{Job: r.Job, Token: r.Token, Error: failure, Traceback: stack})
	}
	panicked, hasStack := outcome.(panicError)
	// The cluster keeps the end of a traceback, but a Go stack starts with the cause.
	return w.end(ctx, failed(""), failed(fmt.Sprintf("%.4000s", panicked.stack)), hasStack)
}

// end sends the request that ends an attempt, with its result or the stack of its panic. If these
// cannot be stored, it is sent without them, because finished work must not be repeated.
func (w *worker) end(ctx context.Context, plain, detailed api.Request, hasDetails bool) error {
	if hasDetails {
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
