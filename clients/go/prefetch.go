package coterie

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"coterie/api"
)

const (
	prefetchMax    = 100
	prefetchWindow = 25 * time.Millisecond
	prefetchWait   = 50 * time.Millisecond
	// prefetchRefused is how long a worker asks for no jobs ahead, after a cluster of an earlier version has refused that.
	prefetchRefused = time.Minute
)

// A prefetch has the jobs that a worker has reserved ahead, so that no slot is idle during a commit.
// Only the goroutine of its intake uses it.
//
// One rule sets their number: as many as the short jobs that the worker has finished in the last
// prefetchWindow. Suppose a slow job follows the short ones. After prefetchWait, the jobs behind it
// are returned. That is not an attempt.
type prefetch struct {
	worker       *worker
	most         int
	waiting      []waitingJob
	ends         []time.Time
	refusedUntil time.Time
	// isOvertaken means that jobs were returned since the last reserve was sent.
	isOvertaken bool
	// returns counts the requests that the cluster has not confirmed. Until it has, a new job could
	// overtake their jobs.
	returns atomic.Int64
}

type waitingJob struct {
	api.Reservation
	first term
	until time.Time
}

// countEnd notes that a handler has succeeded after this time.
func (p *prefetch) countEnd(took time.Duration) {
	if took < prefetchWindow {
		p.ends = append(p.ends, time.Now())
		p.ends = p.ends[max(len(p.ends)-p.most, 0):]
	}
}

// wanted returns how many more jobs to reserve ahead.
func (p *prefetch) wanted() int {
	now := time.Now()
	for len(p.ends) > 0 && now.Sub(p.ends[0]) > prefetchWindow {
		p.ends = p.ends[1:]
	}
	if now.Before(p.refusedUntil) {
		return 0
	}
	return max(len(p.ends)-len(p.waiting), 0)
}

// add lets jobs of a reserve wait. If earlier ones were returned in the meantime, or the response is
// so late that one needs a renewal, it returns them instead.
func (p *prefetch) add(ctx context.Context, jobs []api.Reservation, sent time.Time) {
	until, isLate := time.Now().Add(prefetchWait), false
	for _, job := range jobs {
		first := term{sent, milliseconds(job.TTRMs)}
		isLate = isLate || first.age() > first.interval()
		p.waiting = append(p.waiting, waitingJob{job, first, until})
	}
	if isLate || p.isOvertaken {
		p.returnAll(ctx)
	}
}

// take removes up to n jobs that may start now. If one has waited too long, it returns all of them.
func (p *prefetch) take(ctx context.Context, n int) (jobs []waitingJob) {
	if len(p.waiting) > 0 && time.Until(p.waiting[0].until) <= 0 {
		p.returnAll(ctx)
	}
	n = min(n, len(p.waiting))
	jobs, p.waiting = p.waiting[:n], p.waiting[n:]
	return jobs
}

// returnAll returns all jobs that wait, so that none overtakes another.
func (p *prefetch) returnAll(ctx context.Context) {
	byTube := map[string][]api.HeldJob{}
	for _, job := range p.waiting {
		byTube[job.Tube] = append(byTube[job.Tube], api.HeldJob{Job: job.Job, Token: job.Token})
		p.ends, p.isOvertaken = nil, true
	}
	p.waiting = nil
	for tube, all := range byTube {
		for jobs := range slices.Chunk(all, deleteMax) {
			p.returns.Add(1)
			spawn(&p.worker.goroutines, func() { p.send(ctx, api.ReturnJobs{Tube: tube, Jobs: jobs}) })
		}
	}
}

func (p *prefetch) send(ctx context.Context, op api.ReturnJobs) {
	defer p.worker.ended.send()
	defer p.returns.Add(-1)
	ctx, cancel := linger(ctx)
	defer cancel()
	if _, err := p.worker.sendOutcome(ctx, requestOf(op)); err != nil {
		p.worker.client.config.Logger.Warn("coterie: cannot return jobs that have not started; they wait for their TTR",
			"tube", op.Tube, "jobs", len(op.Jobs), "error", err)
	}
}
