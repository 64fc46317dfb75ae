package coterie

import (
	"context"
	"encoding/json"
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
	// 16 KiB. It is stored if the job is a part, or is kept; see [api.PutJob] and [api.GetJob]. If it cannot be
	// stored, this is logged, and the job is done without it.
	Result any

	parts parts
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
	// Prefetch limits the jobs that a worker reserves ahead, each for at most 50 ms. It does that only for
	// jobs that take less than 25 ms. The default and the maximum is 100. With 0, which is new(int), it
	// reserves only jobs that start at once, and a crash repeats fewer of them.
	Prefetch *int
}

// NewWorker returns a service that reserves jobs, and calls handle for each in a goroutine. The
// reservation is renewed until handle returns; if it is lost, the context is cancelled.
//
// If handle returns nil, the job is done, even if the context was cancelled. After an error or a panic,
// the tube decides when there is another attempt; see [api.RetrySettings]. [Permanent] gives the job up
// now, and [Postpone] delays it. Any other error after the worker was stopped, or up to 250 ms
// before, is only logged.
//
// If a client cancels the job with Running, the context is cancelled with the cause [ErrCancelRequested].
// The job is done if handle still returns nil, and cancelled otherwise.
//
// In an outage, the worker repeats the outcome of a job until the cluster responds, or until
// [Service.Shutdown] has stopped waiting.
func (c *Client) NewWorker(config WorkerConfig, handle func(context.Context, *Job) error) *Service {
	s := c.newAttemptService(config.Concurrency, config.MaxRunTime, func(ctx, accepting context.Context, h *handlers) error {
		most := prefetchMax
		if config.Prefetch != nil {
			most = *config.Prefetch
		}
		if most < 0 || most > prefetchMax {
			return fmt.Errorf("coterie: invalid Prefetch: %d; use 0 to %d", most, prefetchMax)
		}
		w := &worker{handlers: h, tubes: config.Tubes, handle: handle, done: make(chan doneJob, min(h.concurrency, reserveMax))}
		(&intake{worker: w, prefetch: prefetch{worker: w, most: most}}).run(ctx, accepting)
		return nil
	})
	s.isWorker = true
	return s
}

// resultJSONMax is the length of the largest result in JSON, where a byte can take six.
const resultJSONMax = 6*16*1024 + 1024

type worker struct {
	*handlers
	tubes  []string
	handle func(context.Context, *Job) error
	done   chan doneJob
	// The numbers of attempts before and after their handlers have succeeded.
	running, deleting atomic.Int64
	// repeated counts the attempts that are not the first of their job. Such a job may kill this process.
	repeated atomic.Int64
	// starting counts the attempts that have not called their handlers yet.
	starting, goroutines sync.WaitGroup
}

// A doneJob is a job whose handler has succeeded.
type doneJob struct {
	api.HeldJob
	tube   string
	result json.RawMessage
	took   time.Duration
	// isUrgent means that its delete does not wait for others. For example, the next job of its group waits for it.
	isUrgent bool
}

// delete sends one of the deleteRequests.
func (w *worker) delete(ctx context.Context, jobs []doneJob) {
	defer w.ended.send()
	defer w.deleting.Add(-int64(len(jobs)))
	first := jobs[0]
	op := api.DeleteJobs{Tube: first.tube}
	for _, job := range jobs {
		op.Jobs = append(op.Jobs, job.HeldJob)
	}
	ctx, cancel := linger(ctx)
	defer cancel()
	withResult := api.DeleteJob{Job: first.Job, Token: &first.Token, Result: first.result}
	response, err := w.end(ctx, requestOf(op), requestOf(withResult), first.result != nil)
	deleted, err := decode(response, err, new(api.JobsDeleted))
	if err != nil {
		for _, job := range jobs {
			w.logUnended(job.Job, err)
		}
		return
	}
	for _, job := range deleted.Refused {
		w.logUnended(job.Job, api.Code(job.Code))
	}
}

func (w *worker) logUnended(job int64, err error) {
	w.client.config.Logger.Warn("coterie: cannot end an attempt; there may be another", "job", job, "error", err)
}

// process runs an attempt at a job, given the term of its reservation.
func (w *worker) process(ctx context.Context, r api.Reservation, first term) {
	started := sync.OnceFunc(w.starting.Done)
	c, name := w.client, fmt.Sprintf("job %d", r.Job)
	attemptCtx, interrupt := context.WithCancelCause(ctx)
	defer interrupt(nil)
	var isCancelRequested atomic.Bool // also if a stop has come first
	touch := func(ctx context.Context, timeout time.Duration) (term, error) {
		started() // Nothing may wait for the cluster.
		response, err := c.send(ctx, requestOf(api.TouchJob{Job: r.Job, Token: r.Token}), timeout)
		touched, err := decode(response, err, new(api.Touched))
		if isAny(err, api.ErrStaleToken, api.ErrNotReserved, api.ErrJobNotFound) {
			return term{}, lost("%s: %w", name, err)
		} else if err != nil {
			return term{}, err
		}
		if touched.CancelRequested {
			isCancelRequested.Store(true)
			interrupt(ErrCancelRequested)
		}
		return term{response.sent, milliseconds(touched.ExpiresInMs)}, nil
	}
	outcome, began := errInterrupted, time.Now()
	var result json.RawMessage
	if first, err := c.renewBeforeUse(ctx, first, first.interval(), touch); err == nil {
		l := c.startLease(context.Background(), name, first, touch)
		running, ended := context.WithCancel(context.Background())
		stop := context.AfterFunc(l.ctx, func() { renewAfterLoss(running, l) })
		job := &Job{held: l.hold(ctx), ID: r.Job, Tube: r.Tube, Name: r.Name, Body: r.Body, Token: r.Token,
			Attempt: r.Attempt, Failures: r.Failures, MaxFailures: r.MaxFailures, Group: r.Group,
			CreatedAt: time.UnixMilli(r.CreatedAtMs), DueAt: time.UnixMilli(r.DueAtMs), parts: parts{client: c}}
		outcome = w.attempt(attemptCtx, name, &job.held, false, func(ctx context.Context) error {
			started()
			err := w.handle(ctx, job)
			if err == nil {
				err = job.parts.end()
			}
			if err == nil && job.Result != nil && r.KeepMs > 0 {
				result = w.encodeResult(job)
			}
			return err
		})
		stop()
		ended()
		l.cancel(ErrReleased)
	}
	started()
	if r.Attempt > 1 {
		w.repeated.Add(-1)
	}
	if outcome == nil {
		w.done <- doneJob{api.HeldJob{Job: r.Job, Token: r.Token}, r.Tube, result, time.Since(began), r.Group != "" || r.Attempt > 1}
		return
	}
	defer w.ended.send()
	defer w.running.Add(-1)
	if _, ok := outcome.(handover); ok && isCancelRequested.Load() {
		// The release of a cancelled job ignores its delay, and would free its group at once. So let it expire.
		return
	}
	cleanup, cancel := linger(ctx)
	defer cancel()
	if err := w.report(cleanup, r, outcome); err != nil && outcome != errInterrupted {
		w.logUnended(r.Job, err)
	}
}

// renewAfterLoss renews a job until ctx is done, or the cluster refuses. The lease stays lost. A handler
// may ignore its context, and outlast an outage. Its job would then expire, and run again beside it.
func renewAfterLoss(ctx context.Context, l *lease) {
	for t := l.current(); sleep(ctx, t.interval()); {
		if _, err := l.renew(ctx, t.attemptTimeout()); isAny(err, ErrLost, ErrClosed) {
			return
		}
	}
}

// encodeResult returns the result of a job as JSON. If it cannot be stored, the job is done without it.
func (w *worker) encodeResult(job *Job) json.RawMessage {
	log := func(cause any) {
		w.client.config.Logger.Error("coterie: cannot store a result", "job", job.ID, "error", fmt.Sprint(cause))
	}
	defer func() {
		if value := recover(); value != nil {
			log(value)
		}
	}()
	var body struct{ Result json.RawMessage }
	encoded, err := json.Marshal(api.DeleteJob{Result: job.Result})
	if len(encoded) > resultJSONMax {
		err = api.ErrTooLarge
	} else if err == nil {
		err = json.Unmarshal(encoded, &body)
	}
	if err != nil {
		log(err)
	}
	return body.Result
}

// report sends the outcome of a job that is not done. The tube decides what follows from a failure.
func (w *worker) report(ctx context.Context, r api.Reservation, outcome error) error {
	if h, ok := outcome.(handover); ok {
		_, err := w.sendOutcome(ctx, requestOf(api.ReleaseJob{Job: r.Job, Token: r.Token, Delay: handoverDelay, Error: h.failure}))
		return err
	}
	if later, ok := outcome.(PostponeError); ok {
		_, err := w.sendOutcome(ctx, requestOf(api.ReleaseJob{Job: r.Job, Token: r.Token, Delay: later.Delay}))
		return err
	}
	f, next := outcome.(failure), "retrying"
	if f.isPermanent || (r.MaxFailures > 0 && r.Failures+1 >= r.MaxFailures) {
		next = "failed"
	}
	w.client.config.Logger.Error("coterie: an attempt at a job has failed", "job", r.Job, "tube", r.Tube, "error", outcome,
		"failures", r.Failures+1, "max_failures", r.MaxFailures, "next_state", next)
	described := w.client.describe(f)
	failed := func(stack string) api.Request {
		if f.isPermanent {
			return requestOf(api.FailJob{Job: r.Job, Token: &r.Token, Error: described, Traceback: stack})
		}
		return requestOf(api.ReleaseJob{Job: r.Job, Token: r.Token, Error: described, Traceback: stack})
	}
	// The cluster keeps the end of a traceback, but a Go stack starts with the cause.
	_, err := w.end(ctx, failed(""), failed(fmt.Sprintf("%.4000s", w.client.masked(f.stack))), f.stack != "")
	return err
}

// end sends the request that ends an attempt, with its result or the stack of its panic. If these
// cannot be stored, it is sent without them, because finished work must not be repeated.
func (w *worker) end(ctx context.Context, plain, detailed api.Request, hasDetails bool) (*Response, error) {
	if hasDetails {
		response, err := w.sendOutcome(ctx, detailed)
		if !isAny(err, api.ErrBadRequest, api.ErrTooLarge) {
			return response, err
		}
		w.client.config.Logger.Error("coterie: cannot store a result or a traceback", "request", detailed.Path, "error", err)
	}
	return w.sendOutcome(ctx, plain)
}

// sendOutcome repeats a request with one key, through outages of any length, until ctx is done.
//
// Unlike insist, it gives up after an error that would also fail a reserve, such as that of a restored
// cluster. Otherwise, the repeats could use all the capacity, and the worker would neither work nor fail.
func (w *worker) sendOutcome(ctx context.Context, request api.Request) (*Response, error) {
	c := w.client
	request, done := processSlots.withKey(request, outcomeTimeout)
	defer done()
	for {
		response, err := c.send(ctx, request, attemptTimeout)
		problem, ok := asError(err)
		if !ok || problem.isFinal() || c.ctx.Err() != nil || c.pauseAfter(ctx, err) != nil || ctx.Err() != nil {
			return response, err
		}
	}
}
