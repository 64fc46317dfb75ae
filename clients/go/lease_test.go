//go:build go1.26

package coterie

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"
)

// These tests run in the virtual time of testing/synctest, so their durations are exact.

const ttl = 10 * time.Second

// lifetime returns how long a lease lasts with these renewals.
func lifetime(t *testing.T, renew renewFunc) time.Duration {
	start := time.Now()
	l := newLease(t.Context(), "test", term{start, ttl}, renew)
	go l.keep()
	if err := l.watch(); !errors.Is(err, ErrLost) {
		t.Errorf("the lease ended with %v", err)
	}
	return time.Since(start)
}

func TestALeaseEndsAMarginBeforeItsTTL(t *testing.T) {
	for name, renew := range map[string]renewFunc{
		"silence": func(ctx context.Context, _ time.Duration) (term, error) {
			<-ctx.Done()
			return term{}, ctx.Err()
		},
		"refusals": func(context.Context, time.Duration) (term, error) {
			return term{time.Now(), ttl}, errors.New("forbidden")
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			if got := lifetime(t, renew); got != 9*time.Second {
				t.Errorf("%s: lasted %v", name, got)
			}
		})
	}
}

func TestALeaseCountsFromSending(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		isFirst := true
		got := lifetime(t, func(ctx context.Context, _ time.Duration) (term, error) {
			if !isFirst {
				return term{}, errTimeout
			}
			isFirst = false
			sent := time.Now()
			time.Sleep(5 * time.Second)
			return term{sent, ttl}, nil
		})
		if got != 2*time.Second+9*time.Second {
			t.Errorf("lasted %v", got)
		}
	})
}

func TestALeaseIsRenewedRegularlyUntilItIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		var seconds []float64
		got := lifetime(t, func(context.Context, time.Duration) (term, error) {
			if seconds = append(seconds, time.Since(start).Seconds()); len(seconds) == 6 {
				return term{}, lost("ended")
			}
			return term{time.Now(), ttl}, nil
		})
		if got != 12*time.Second || !slices.Equal(seconds, []float64{2, 4, 6, 8, 10, 12}) {
			t.Errorf("lasted %v, with renewals at %v", got, seconds)
		}
	})
}

// Without watch, no timer ends the lease, as in a process that was suspended.
func TestALeaseEndsWithoutItsTimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newLease(t.Context(), "test", term{time.Now(), ttl}, nil).hold(t.Context())
		time.Sleep(9 * time.Second)
		if err := h.Err(); !errors.Is(err, ErrLost) || context.Cause(h.ctx) != err {
			t.Errorf("Err is %v, and the cause is %v", err, context.Cause(h.ctx))
		}
	})
}

// ago returns a time whose two clocks have advanced by these durations since. Package time cannot
// create one, so this changes the field that has the monotonic reading.
func ago(t *testing.T, wall, monotonic time.Duration) time.Time {
	now := time.Now()
	then := now.Add(-wall)
	(*struct {
		_         uint64
		monotonic time.Duration
	})(unsafe.Pointer(&then)).monotonic += wall - monotonic
	if now.Sub(then) != monotonic || now.Sub(then.Round(0)) != wall {
		t.Fatal("the layout of time.Time has changed; update this function")
	}
	return then
}

// Virtual time has only one clock, so this test reads the real ones.
func TestALeaseCountsTheTimeInWhichTheMachineSlept(t *testing.T) {
	for name, c := range map[string]struct {
		wall, monotonic time.Duration
		want            error
	}{
		"short sleep":         {time.Minute, 0, nil},
		"long sleep":          {time.Hour, 0, ErrLost},
		"wall clock set back": {0, time.Hour, ErrLost},
	} {
		l := newLease(t.Context(), "test", term{ago(t, c.wall, c.monotonic), time.Hour}, nil)
		if err := l.hold(t.Context()).Err(); !errors.Is(err, c.want) {
			t.Errorf("%s: Err is %v; want %v", name, err, c.want)
		}
	}
}

func TestALeaseIsCancelledSoonAfterTheMachineWakes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		l := newLease(t.Context(), "test", term{start, ttl}, nil)
		go l.watch()
		synctest.Wait()
		// In a sleep, the lease gets older while its timer stands still.
		l.mu.Lock()
		l.term.sent = start.Add(-ttl)
		l.mu.Unlock()
		<-l.ctx.Done()
		if got := time.Since(start); got > 250*time.Millisecond {
			t.Errorf("cancelled after %v", got)
		}
	})
}

func TestALateRenewalDoesNotReviveALease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLease(t.Context(), "test", term{time.Now(), ttl}, func(context.Context, time.Duration) (term, error) {
			sent := time.Now()
			time.Sleep(8 * time.Second)
			return term{sent, ttl}, nil
		})
		go l.keep()
		time.Sleep(10*time.Second + time.Millisecond)
		if err := l.err(); !errors.Is(err, ErrLost) {
			t.Errorf("err is %v", err)
		}
	})
}

func TestBackoffDoublesUpToItsLimit(t *testing.T) {
	for failures, limit := range map[int64]time.Duration{0: time.Second, 3: 8 * time.Second, 1 << 40: time.Hour} {
		if got := backoff(time.Second, time.Hour, failures); got < limit/2 || got > limit {
			t.Errorf("after %d failures: %v; want half of %v or more", failures, got, limit)
		}
	}
}
