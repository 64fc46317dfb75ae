//go:build go1.26

package coterie

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestHalfOfTheCapacityIsServedAgainAfterAnOverload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := window{puts: map[string][]*place{}}
		// The node serves 200 calls a second, also those that were given up.
		atNode := make(chan chan struct{}, 10_000)
		defer close(atNode)
		go func() {
			for response := range atNode {
				time.Sleep(5 * time.Millisecond)
				close(response)
			}
		}()
		succeeds := func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
			defer cancel()
			p := w.addPuts("mail", 1, 0)
			_, err := w.wait(ctx, p, 10*time.Second)
			if response := make(chan struct{}); err == nil {
				atNode <- response
				select {
				case <-response:
				case <-ctx.Done():
					err = noResponse(ctx.Err(), true).endedBy(ctx.Err(), ctx.Err())
				}
			}
			w.leave(p, err)
			return err == nil
		}
		var callers sync.WaitGroup
		offer := func(perSecond, seconds int) *atomic.Int64 {
			var failed atomic.Int64
			for range perSecond * seconds {
				callers.Go(func() {
					for range 3 {
						if succeeds() {
							return
						}
					}
					failed.Add(1)
				})
				time.Sleep(time.Second / time.Duration(perSecond))
			}
			return &failed
		}
		offer(600, 3)
		offer(100, 4)
		failed := offer(100, 1)
		offer(100, 2)
		callers.Wait()
		time.Sleep(time.Minute) // The node finishes its queue.
		if failed.Load() > 0 {
			t.Errorf("%d of 100 callers have failed", failed.Load())
		}
	})
}
