package load

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// Outage starts an acquire every 10 ms, with a timeout of 500 ms. For each line of its input, it
// prints a line as soon as an acquire that began after that input has succeeded.
func Outage(acquire func(ctx context.Context, name string) (release func(), err error)) {
	var report atomic.Value
	report.Store(func() {})
	go func() {
		for range time.Tick(10 * time.Millisecond) {
			go func() {
				succeeded := report.Load().(func())
				ctx, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
				defer cancel()
				if release, err := acquire(ctx, LockName("")); err == nil {
					succeeded()
					release()
				}
			}()
		}
	}()
	for _, err := fmt.Scanln(); err == nil; _, err = fmt.Scanln() {
		report.Store(sync.OnceFunc(func() { fmt.Println("served") }))
	}
}
