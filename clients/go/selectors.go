package coterie

import (
	"cmp"
	"context"

	"coterie/api"
)

// RetryJobs makes the selected jobs ready now, and returns their number, also after an error. Without
// a State, it takes failed and retrying jobs and suspects, and delayed ones only by their ID.
//
// It first lists all jobs, and skips those whose state has changed since then. A failed job stays
// failed while another unfinished job has its key. This is logged as a warning, and [api.JobView] has
// the other job as BlockedBy.
func (c *Client) RetryJobs(ctx context.Context, selector api.ListJobIds) (int64, error) {
	states := "failed,retrying,suspect"
	if selector.ID != nil {
		states += ",delayed"
	}
	selector.State = cmp.Or(selector.State, states)
	return c.changeJobs(ctx, selector, func(jobs api.JobSelection) (int64, int64, error) {
		result, err := Call(ctx, c, api.RetryJobs{Tube: selector.Tube, State: jobs.State, IDs: &jobs.IDs})
		if err != nil {
			return 0, 0, err
		}
		if blocked := result.Blocked; len(blocked) > 0 {
			c.config.Logger.Warn("coterie: a job stays failed, because another job has its key", "tube", selector.Tube,
				"job", blocked[0].Job, "blocked_by", blocked[0].BlockedBy, "more", len(blocked)-1)
		}
		return result.Retried, result.Left, nil
	})
}

// PurgeJobs deletes the selected jobs, including reserved ones, and returns their number, also after an
// error. With only a Tube, these are all jobs that are not done or cancelled.
//
// It first lists all jobs, and skips those whose state has changed since then.
func (c *Client) PurgeJobs(ctx context.Context, selector api.ListJobIds) (int64, error) {
	return c.changeJobs(ctx, selector, func(jobs api.JobSelection) (int64, int64, error) {
		result, err := Call(ctx, c, api.PurgeTube{Tube: selector.Tube, State: jobs.State, IDs: &jobs.IDs})
		if err != nil {
			return 0, 0, err
		}
		return result.Purged, result.Left, nil
	})
}

func (c *Client) changeJobs(ctx context.Context, selector api.ListJobIds, change func(api.JobSelection) (changed, left int64, err error)) (int64, error) {
	// List first, because a retried job can fail again, and would then be on a later page.
	var selections []api.JobSelection
	for {
		page, err := Call(ctx, c, selector)
		if err != nil {
			return 0, err
		}
		selections = append(selections, page.Selections...)
		if selector.After = page.Next; page.Next == "" {
			break
		}
	}
	var total int64
	for _, jobs := range selections {
		for len(jobs.IDs) > 0 {
			changed, left, err := change(jobs)
			if err != nil {
				return total, err
			}
			total += changed
			jobs.IDs = jobs.IDs[len(jobs.IDs)-int(left):]
		}
	}
	return total, nil
}
