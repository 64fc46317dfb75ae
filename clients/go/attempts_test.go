//go:build go1.26

package coterie

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// A handler that passes the deadline to a socket has its own timer, which may fire before that of the context.
func TestAnEndlessHandlerThatReturnsAtItsDeadlineHasNotSucceeded(t *testing.T) {
	for range 200 {
		synctest.Test(t, func(t *testing.T) {
			work := held{lease: newLease(t.Context(), "test", term{time.Now(), ttl}, nil)}
			work.ctx, work.cancel = context.WithCancelCause(t.Context())
			h := handlers{maxRunTime: time.Second}
			err := h.call(t.Context(), "task", &work, true, func(ctx context.Context) error {
				deadline, _ := ctx.Deadline()
				time.Sleep(time.Until(deadline))
				return nil
			})
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Fatalf("the outcome is %v", err)
			}
		})
	}
}
