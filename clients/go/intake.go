package coterie

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"time"

	"coterie/api"
)

const (
	reserveMax = 1000
	deleteMax  = 100
	// With a backlog, batchMin deletes are sent together, or one for each slot if that is more. They
	// wait for each other for at most gatherMax.
	batchMin              = 16
	gatherMax             = 10 * time.Millisecond
	batchesUnconfirmedMax = 4
)

// An intake decides when a worker reserves jobs, when each of them starts, and when deletes are sent.
//
// A job occupies a slot until its handler has returned. Until the cluster has confirmed its delete, a
// crash would repeat it. So the jobs that have started and are unconfirmed have a limit: twice the slots.
// A worker of short jobs also reserves some ahead. While it gets all that it asks for, it has a backlog.
// Its deletes then wait for each other, and the limit is four times such a batch.
type intake struct {
	*worker
	prefetch   prefetch
	hasBacklog bool
	// gathered are the deletes that wait, until sendAt at the latest.
	gathered []doneJob
	sendAt   time.Time
	// reserving gets the reserve in progress at its end; it is nil without one.
	reserving chan reserve
}

// A reserve is a request for jobs, and then its outcome.
type reserve struct {
	// limit is the number of jobs that start at once.
	limit, ahead int
	sent         time.Time
	jobs         []api.Reservation
	// isLate means that the request had no response, and isRefused that the cluster gives no jobs ahead.
	isLate, isRefused bool
}

// run works until accepting is done, and all attempts have ended.
func (in *intake) run(ctx, accepting context.Context) {
	defer in.goroutines.Wait()
	timer, stopped := time.NewTimer(time.Hour), accepting.Done()
	defer timer.Stop()
	for {
		in.collect()
		if accepting.Err() != nil {
			in.hasBacklog, stopped = false, nil
			in.prefetch.returnAll(ctx)
		}
		for _, job := range in.prefetch.take(ctx, in.room()) {
			in.start(ctx, job.Reservation, job.first)
		}
		in.send(ctx, accepting)
		if accepting.Err() != nil && in.reserving == nil && in.running.Load() == 0 && len(in.gathered)+len(in.prefetch.waiting) == 0 {
			return
		}
		in.starting.Wait() // Short jobs then end in the same moment.
		timer.Reset(in.idleTime())
		select {
		case job := <-in.done:
			in.onDone(job)
		case r := <-in.reserving:
			in.onReserved(ctx, accepting, r)
		case <-in.ended:
		case <-timer.C:
		case <-stopped:
		}
	}
}

// idleTime returns the time until deletes are due, or jobs have to be returned.
func (in *intake) idleTime() time.Duration {
	idle := time.Hour
	if len(in.gathered) > 0 {
		idle = time.Until(in.sendAt)
	}
	if len(in.prefetch.waiting) > 0 {
		idle = min(idle, time.Until(in.prefetch.waiting[0].until))
	}
	return idle
}

func (in *intake) batch() int { return max(batchMin, in.concurrency) }

// room returns how many jobs may start now.
func (in *intake) room() int {
	most := 2 * in.concurrency
	if in.hasBacklog || len(in.prefetch.waiting) > 0 {
		most = batchesUnconfirmedMax * in.batch()
	}
	return in.free(int(in.running.Load()) + max(int(in.deleting.Load())-most+in.concurrency, 0))
}

func (in *intake) start(ctx context.Context, r api.Reservation, first term) {
	in.running.Add(1)
	in.starting.Add(1)
	if r.Attempt > 1 {
		in.repeated.Add(1)
	}
	spawn(&in.goroutines, func() { in.process(ctx, r, first) })
}

// collect adds the jobs that are done. It lets other goroutines run for as long as that brings more.
func (in *intake) collect() {
	for in.running.Load() > 0 {
		if runtime.Gosched(); len(in.done) == 0 {
			return
		}
		for len(in.done) > 0 {
			in.onDone(<-in.done)
		}
	}
}

// onDone frees the slot of a job, and sets the time for its delete.
func (in *intake) onDone(job doneJob) {
	in.running.Add(-1)
	in.deleting.Add(1)
	in.prefetch.countEnd(job.took)
	if in.gathered = append(in.gathered, job); len(in.gathered) == 1 {
		in.sendAt = time.Now().Add(gatherMax)
	}
	if job.isUrgent || len(in.gathered) >= in.batch() {
		in.sendAt = time.Time{}
	}
}

// send sends the deletes if they are due, and in the same write a reserve.
func (in *intake) send(ctx, accepting context.Context) {
	hasRepeat := in.repeated.Load() > 0
	isDue := len(in.gathered) > 0 && (!in.hasBacklog || hasRepeat || time.Until(in.sendAt) <= 0)
	var r reserve
	if in.reserving == nil && in.prefetch.returns.Load() == 0 && accepting.Err() == nil {
		if len(in.prefetch.waiting) == 0 {
			r.limit = min(in.room(), reserveMax)
		}
		// Without a backlog, a request only for jobs ahead would most often be an empty log entry.
		if topsUp := in.hasBacklog && (isDue || len(in.prefetch.waiting) == 0); !hasRepeat && (r.limit > 0 || topsUp) {
			r.ahead = min(in.prefetch.wanted(), reserveMax-r.limit)
		}
	}
	reserves := min(r.limit+r.ahead, 1)
	if !isDue && reserves == 0 {
		return
	}
	requests := deleteRequests(in.gathered)
	in.gathered = nil
	together := inOneWrite(len(requests) + reserves)
	for _, jobs := range requests {
		spawn(&in.goroutines, func() { in.delete(together(ctx), jobs) })
	}
	if reserves > 0 {
		reserving := make(chan reserve)
		in.reserving, in.prefetch.isOvertaken, r.sent = reserving, false, time.Now()
		go func() {
			in.reserveOrPause(together(accepting), &r)
			reserving <- r
		}()
	}
}

func (in *intake) onReserved(ctx, accepting context.Context, r reserve) {
	in.reserving, in.hasBacklog = nil, r.ahead > 0 && len(r.jobs) == r.limit+r.ahead
	if r.isRefused {
		in.prefetch.refusedUntil = time.Now().Add(prefetchRefused)
	}
	atOnce := min(r.limit, len(r.jobs))
	if r.ahead > 0 && accepting.Err() != nil {
		atOnce = 0
	}
	for _, job := range r.jobs[:atOnce] {
		in.start(ctx, job, term{r.sent, milliseconds(job.TTRMs)})
	}
	if in.prefetch.add(ctx, r.jobs[atOnce:], r.sent); r.isLate {
		in.prefetch.returnAll(ctx)
	}
}

// deleteRequests returns the jobs of each request. They have the same tube, and a job with a result is alone.
func deleteRequests(done []doneJob) (requests [][]doneJob) {
	byTube := map[string][]doneJob{}
	for _, job := range done {
		if job.result == nil {
			byTube[job.tube] = append(byTube[job.tube], job)
		} else {
			requests = append(requests, []doneJob{job})
		}
	}
	for _, jobs := range byTube {
		requests = slices.AppendSeq(requests, slices.Chunk(jobs, deleteMax))
	}
	return requests
}

// reserveOrPause sets the outcome of a reserve. After an error, it pauses, or fails the service.
func (w *worker) reserveOrPause(ctx context.Context, r *reserve) {
	err := w.reserve(ctx, r)
	r.isRefused = r.ahead > 0 && isAny(err, api.ErrBadRequest, api.ErrUpgradeNotFinished)
	if err != nil && !r.isRefused && !isAny(err, api.ErrWithdrawn, api.ErrGrantEnded) {
		if err := w.client.pauseAfter(ctx, err); err != nil {
			w.fail(err)
			<-ctx.Done() // The failure reaches it through goroutines.
		}
	}
}

// reserve waits for jobs until ctx is done.
func (w *worker) reserve(ctx context.Context, r *reserve) error {
	c := w.client
	op := api.ReserveFromTubes{Tubes: w.tubes, Limit: int64(r.limit + r.ahead), Ahead: int64(r.ahead), Worker: workerName()}
	if r.limit > 0 {
		op.Wait = pollMax
	}
	request, done := processSlots.withKey(requestOf(op), outcomeTimeout)
	defer done()
	response, err := c.send(ctx, request, attemptTimeout)
	reserved, err := decode(response, err, new(api.Reserved))
	cleanup, cancel := linger(ctx)
	defer cancel()
	if r.isLate = !isDefinite(err); r.isLate {
		op.Wait = 0
		response, err := w.settle(cleanup, request, requestOf(op))
		reserved, _ = decode(response, err, new(api.Reserved))
	}
	if reserved == nil || len(reserved.Jobs) == 0 {
		return err
	}
	// Late jobs count for the rate of their tube. After a release, they might wait for a whole period.
	if ctx.Err() == nil || r.ahead > 0 {
		r.jobs = reserved.Jobs
		return nil
	}
	// Jobs that no handler gets would otherwise wait for the end of their TTR.
	for _, job := range reserved.Jobs {
		c.insist(cleanup, requestOf(api.ReleaseJob{Job: job.Job, Token: job.Token}))
	}
	return err
}

// settle returns the outcome of a reserve that was abandoned, so that the caller can start or return its
// jobs. withoutWait is the same request without its wait.
func (w *worker) settle(ctx context.Context, request, withoutWait api.Request) (*Response, error) {
	// If the cluster has not seen the key, this binds it, so that a late copy has no effect.
	withoutWait.IdempotencyKey = request.IdempotencyKey
	for failures := int64(0); ; failures++ {
		began := time.Now()
		response, err := w.sendOutcome(ctx, withoutWait)
		if !errors.Is(err, api.ErrIdempotencyKeyReused) {
			return response, err
		}
		// The request has an outcome, which a repeat returns at once. Or it is still in the queue:
		// then the timeout cancels the repeat, which frees the key. A slow node gets more time.
		short, cancel := context.WithTimeout(ctx, min(2*time.Since(began), attemptTimeout)+backoff(2*firstPause, w.client.config.Timeout, failures))
		response, err = w.sendOutcome(short, request)
		hasTimedOut := short.Err() != nil && ctx.Err() == nil
		if cancel(); !hasTimedOut || err == nil {
			return response, err
		}
	}
}
