package load

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// Hold starts all clients of the plan at once. Each one acquires a lock, and returns a context that
// ends with its loss. When all have started, Hold prints their state for each line of its input.
func Hold(acquire func(ctx context.Context, name string) (context.Context, error)) {
	ctx, cancel := context.WithTimeout(context.Background(), seconds(Plan.Seconds))
	defer cancel()
	var failed, lost atomic.Int64
	var group sync.WaitGroup
	began := time.Now()
	for range Plan.InFlight {
		group.Go(func() {
			if held, err := acquire(ctx, LockName("")); err == nil {
				context.AfterFunc(held, func() { lost.Add(1) })
			} else if failed.Add(1) == 1 {
				fmt.Fprintln(os.Stderr, "a client has failed:", err)
			}
		})
	}
	group.Wait()
	start := time.Since(began).Seconds()
	for _, err := fmt.Scanln(); err == nil; _, err = fmt.Scanln() {
		Check(json.NewEncoder(os.Stdout).Encode(map[string]any{"start_s": start, "failed": failed.Load(), "lost": lost.Load()}))
	}
}
