package coterie

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"coterie/api"
)

const (
	// A larger batch would wait in the leader's queue for large requests.
	batchCommandsMax = 100
	batchBytesMax    = 192 << 10
	// ratePauseMax is how long a client with the lowest rate is refused after a batch.
	ratePauseMax = batchCommandsMax * time.Second
)

// A PutResult is the job that [Client.PutMany] has put, or its error.
type PutResult struct {
	api.JobPut
	Err error
}

// PutMany puts jobs in their order, with one request for up to 100 of them. It returns a result for
// each job, and the first error. If a job cannot be encoded, none is put, and there are no results.
//
// It is not atomic: if a job is refused, the others are put. If a whole request fails, no further one
// is sent. One call puts no job twice. A second call does, unless the jobs have keys and still exist.
func (c *Client) PutMany(ctx context.Context, jobs []api.PutJob) ([]PutResult, error) {
	batches, err := split(jobs)
	if err != nil {
		return nil, err
	}
	results := make([]PutResult, 0, len(jobs))
	for i, commands := range batches {
		put, err := c.putBatch(ctx, commands, c.config.Timeout)
		if i > 0 && hasCode(err, api.ErrRateLimited) && isDefinite(err) {
			put, err = c.putBatch(ctx, commands, ratePauseMax)
		}
		if err != nil {
			results = append(results, slices.Repeat([]PutResult{{Err: err}}, len(commands))...)
			break
		}
		results = append(results, put...)
	}
	unsent := noResponse(errors.New("the job was not sent, because an earlier request failed"), false)
	results = append(results, slices.Repeat([]PutResult{{Err: unsent}}, len(jobs)-len(results))...)
	for i, result := range results {
		if result.Err != nil {
			return results, fmt.Errorf("jobs[%d]: %w", i, result.Err)
		}
	}
	return results, nil
}

// split returns the encoded commands of each batch.
func split(jobs []api.PutJob) (batches [][][]byte, _ error) {
	last, size := -1, 0
	for i, job := range jobs {
		command, err := api.Batched(job).MarshalJSON()
		if err != nil {
			return nil, fmt.Errorf("coterie: invalid jobs[%d]: %w", i, err)
		}
		if last < 0 || len(batches[last]) == batchCommandsMax || size+len(command) > batchBytesMax {
			batches, last, size = append(batches, nil), last+1, 0
		}
		batches[last] = append(batches[last], command)
		size += len(command)
	}
	return batches, nil
}

func (c *Client) putBatch(ctx context.Context, commands [][]byte, timeout time.Duration) ([]PutResult, error) {
	request := requestOf(api.RunBatch{})
	request.Body = json.RawMessage(fmt.Appendf(nil, `{"commands":%s}`, array(commands)))
	response, err := c.do(ctx, request, timeout)
	done, err := decode(response, err, new(struct{ Answers []Response }))
	if err != nil {
		return nil, err
	}
	if len(done.Answers) != len(commands) {
		return nil, noResponse(errors.New("the response does not contain each command"), true)
	}
	results := make([]PutResult, len(commands))
	for i, answer := range done.Answers {
		if answer.Status/100 == 2 {
			_, results[i].Err = decode(&answer, nil, &results[i].JobPut)
		} else {
			results[i].Err = problemOf(answer.Status, answer.Body)
		}
	}
	return results, nil
}
