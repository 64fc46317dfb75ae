package coterie

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"coterie/api"
)

const (
	jobsMax = 1000
	// A request may have 100,000 values, and a value with its comma has at least two bytes.
	jobsBytesMax = 192 << 10
	// PutMany works on this many tubes at the same time.
	tubesAtOnce = 32
)

// A PutResult is the job that [Client.PutMany] has put, or its error.
type PutResult struct {
	api.JobPut
	Err error
}

// PutMany puts jobs, with one request for up to 1,000 jobs of a tube. The jobs of each tube keep their
// order. It returns a result for each job, and the first error. If a job cannot be encoded, or has an
// IdempotencyKey, none is put, and there are no results.
//
// It is not atomic: if a job is invalid or refused, the others are put. If a whole request fails, no further
// one is sent. One call puts no job twice. A second call does, unless the jobs have keys and still exist.
func (c *Client) PutMany(ctx context.Context, jobs []api.PutJob) ([]PutResult, error) {
	var tubes []string
	bodies, positions := map[string][][]byte{}, map[string][]int{}
	for i, job := range jobs {
		body, err := api.Marshal(job)
		if job.IdempotencyKey != "" {
			err = errors.New("IdempotencyKey has no effect in PutMany; use Key")
		}
		if err != nil {
			return nil, fmt.Errorf("coterie: invalid jobs[%d]: %w", i, err)
		}
		if bodies[job.Tube] == nil {
			tubes = append(tubes, job.Tube)
		}
		bodies[job.Tube], positions[job.Tube] = append(bodies[job.Tube], body), append(positions[job.Tube], i)
	}
	unsent := noResponse(errors.New("the job was not sent, because an earlier request failed"), false)
	results := slices.Repeat([]PutResult{{Err: unsent}}, len(jobs))
	all, turns := &manyPuts{client: c}, make(chan struct{}, tubesAtOnce)
	var running sync.WaitGroup
	for _, tube := range tubes {
		turns <- struct{}{}
		spawn(&running, func() {
			defer func() { <-turns }()
			for i, result := range all.putInto(ctx, tube, bodies[tube]) {
				results[positions[tube][i]] = result
			}
		})
	}
	running.Wait()
	// An earlier job of another tube may not have been sent, but that is not the cause.
	for i, result := range results {
		if result.Err != nil && result.Err != error(unsent) {
			return results, fmt.Errorf("jobs[%d]: %w", i, result.Err)
		}
	}
	return results, nil
}

// manyPuts is what the tubes of one PutMany share.
type manyPuts struct {
	client    *Client
	served    atomic.Int64 // counts its requests
	hasFailed atomic.Bool
}

// putInto puts the encoded jobs of one tube, with one request after the other, until a whole request fails.
func (m *manyPuts) putInto(ctx context.Context, tube string, jobs [][]byte) (results []PutResult) {
	countMax, aloneUntil := jobsMax, 0
	for len(results) < len(jobs) && !m.hasFailed.Load() {
		part := firstThatFit(jobs[len(results):min(len(jobs), len(results)+countMax)])
		if len(results) < aloneUntil {
			part = part[:1]
		}
		served := m.served.Load()
		response, err := m.client.Do(ctx, putRequest(tube, part))
		answers, err := answersOf(response, err, len(part))
		switch {
		case err == nil:
			m.served.Add(1)
		case hasCode(err, api.ErrRateLimited) && isDefinite(err) && m.served.Load() > served:
			// The other tubes have used up the rate.
		case isCausedByOneJob(err) && len(part) > 1:
			aloneUntil = len(results) + len(part)
		case isCausedByOneJob(err):
			results = append(results, PutResult{Err: err})
		case hasCode(err, api.ErrBadRequest, api.ErrForbidden) && isDefinite(err):
			// This is about the tube, so it does not stop the others.
			return append(results, slices.Repeat([]PutResult{{Err: err}}, len(jobs)-len(results))...)
		default:
			m.hasFailed.Store(true)
			results = append(results, slices.Repeat([]PutResult{{Err: err}}, len(part))...)
		}
		for i, answer := range answers {
			var result PutResult
			_, result.Err = decode(&answer, refusalIn(answer), &result.JobPut)
			if i > 0 && hasCode(result.Err, api.ErrTooMuchWork) {
				countMax = i
				break
			}
			results = append(results, result)
		}
	}
	return results
}

// isCausedByOneJob reports whether a node could not read a request. One body is enough for that, such as
// raw JSON with half of a surrogate pair.
func isCausedByOneJob(err error) bool {
	reason, _ := detailsOf[struct{ Field string }](err, api.ErrBadRequest)
	return (reason.Field == "body" || hasCode(err, api.ErrTooLarge)) && isDefinite(err)
}

// firstThatFit returns the jobs of the next request, at least one.
func firstThatFit(jobs [][]byte) [][]byte {
	size := 0
	for i, job := range jobs {
		if size += len(job) + 1; size > jobsBytesMax {
			return jobs[:max(i, 1)]
		}
	}
	return jobs
}

func putRequest(tube string, jobs [][]byte) api.Request {
	request := requestOf(api.PutJobs{Tube: tube})
	request.Body = json.RawMessage(fmt.Appendf(nil, `{"jobs":%s}`, array(jobs)))
	return request
}

// answersOf returns the response for each job of a request, unless there is an error.
func answersOf(response *Response, err error, count int) ([]Response, error) {
	done, err := decode(response, err, new(struct{ Answers []Response }))
	if err != nil {
		return nil, err
	}
	if len(done.Answers) != count {
		return nil, noResponse(errors.New("the response does not contain each job"), true)
	}
	return done.Answers, nil
}

func refusalIn(answer Response) error {
	if answer.Status/100 == 2 {
		return nil
	}
	return problemOf(answer.Status, answer.Body)
}
