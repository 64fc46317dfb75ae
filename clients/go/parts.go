package coterie

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"

	"coterie/api"
)

// PutParts adds parts to the job. They start when the handler has succeeded, and the job is done when
// they are. The parts of a step start when all those of lower steps are done. A part has no Key and no At.
//
// It waits through outages, until ctx is done or the job is lost. After an error, some of the parts may
// be missing. The attempt then fails even if the handler returns nil, and no part starts.
func (j *Job) PutParts(ctx context.Context, step int64, jobs []api.PutJob) error {
	return j.putParts(ctx, api.PutParts{Step: step}, jobs)
}

// PutPartsAlways is like [Job.PutParts], but the step also starts if an earlier part has failed or was
// cancelled. The job can then still end as done.
func (j *Job) PutPartsAlways(ctx context.Context, step int64, jobs []api.PutJob) error {
	return j.putParts(ctx, api.PutParts{Step: step, Always: true}, jobs)
}

// parts is the state of the calls of PutParts in one attempt.
type parts struct {
	client   *Client
	mutex    sync.Mutex
	err      error // the first one
	hasEnded bool
}

var errNoAttempt = errors.New("coterie: cannot add parts; call PutParts in the handler of a worker, before it returns")

func (j *Job) putParts(ctx context.Context, op api.PutParts, jobs []api.PutJob) error {
	p := &j.parts
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if p.client == nil || p.hasEnded {
		return errNoAttempt
	}
	if p.err == nil {
		ctx, cancel := either(ctx, j.ctx)
		defer cancel()
		op.Job, op.Token = j.ID, j.Token
		if err := p.send(ctx, op, jobs); err != nil {
			p.err = fmt.Errorf("cannot add parts to job %d: %w", j.ID, err)
		}
	}
	return p.err
}

// send adds the jobs in their order. Neighbouring jobs of one tube share a request.
func (p *parts) send(ctx context.Context, op api.PutParts, jobs []api.PutJob) error {
	var bodies [][]byte
	for i, job := range jobs {
		body, err := api.Marshal(job)
		if err != nil {
			return fmt.Errorf("coterie: invalid jobs[%d]: %w", i, err)
		}
		bodies = append(bodies, body)
	}
	for len(jobs) > 0 {
		count := 1
		for count < min(len(jobs), jobsMax) && jobs[count].Tube == jobs[0].Tube {
			count++
		}
		some := firstThatFit(bodies[:count])
		tube, _ := json.Marshal(jobs[0].Tube)
		request := requestOf(op)
		request.Body = json.RawMessage(fmt.Appendf(nil, `{"token":%d,"step":%d,"always":%t,"tube":%s,"jobs":%s}`,
			op.Token, op.Step, op.Always, tube, array(some)))
		request, done := processSlots.withKey(request, outcomeTimeout)
		_, err := p.client.send(ctx, request, attemptTimeout)
		if done(); err != nil {
			return err
		}
		jobs, bodies = jobs[len(some):], bodies[len(some):]
	}
	return nil
}

// end waits for a call in progress, and returns the error that keeps the attempt from succeeding.
func (p *parts) end() error {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.hasEnded = true
	return p.err
}

// Results returns the results of those parts of a job that are done, in the order of the parts. They
// exist until the job has ended, so read them in a later step.
func (c *Client) Results(ctx context.Context, job int64) ([]api.PartResult, error) {
	var results []api.PartResult
	for op := (api.ListResults{Job: job}); ; {
		page, err := Call(ctx, c, op)
		if err != nil {
			return nil, err
		}
		results = append(results, page.Results...)
		if op.After = page.Next; page.Next == "" {
			return results, nil
		}
	}
}
