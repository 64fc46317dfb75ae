//go:build go1.26

package coterie

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func errorOf[T any](_ T, err error) error { return err }

func TestErrorsNameTheMistake(t *testing.T) {
	c, err := New(Config{Endpoints: []string{"127.0.0.1:1", "127.0.0.1:2"}, Timeout: 100 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ctx, labels := t.Context(), Labels(map[string]string{"os": "linux"})
	tooMany := 101
	for _, test := range []struct {
		err  error
		want string
	}{
		{errorOf(c.Lock(ctx, "a")), "http://127.0.0.1:1, http://127.0.0.1:2"},
		{errorOf(c.Lock(ctx, "a", MaxWait(0))), "http://127.0.0.1:1, http://127.0.0.1:2"},
		{errorOf(c.Lock(ctx, "a", labels)), "option Labels"},
		{errorOf(c.RLock(ctx, "a", labels)), "option Labels"},
		{errorOf(c.Acquire(ctx, "a", 1, labels)), "option Labels"},
		{errorOf(new(Session).Issue(ctx, "a", "b", nil, Note("x"))), "Note"},
		{errorOf(new(Session).Issue(ctx, "a", "b", nil, MaxWait(0))), "MaxWait"},
		{errorOf(new(Session).Issue(ctx, "a", "b", nil, Priority(1))), "Priority"},
		{c.NewWorker(WorkerConfig{Concurrency: -1}, nil).Run(ctx), "Concurrency"},
		{c.NewWorker(WorkerConfig{Prefetch: &tooMany}, nil).Run(ctx), "Prefetch: 101; use 0 to 100"},
		{c.NewRunner(RunnerConfig{MaxRunTime: -1}, nil).Run(ctx), "MaxRunTime"},
	} {
		if test.err == nil || !strings.Contains(test.err.Error(), test.want) {
			t.Errorf("got %v, want %q", test.err, test.want)
		}
	}
}

func TestLabelsAddUp(t *testing.T) {
	o := optionsOf([]Option{Labels(map[string]string{"os": "linux"}), Labels(map[string]string{"site": "b"})})
	if len(o.labels) != 2 {
		t.Errorf("got %v", o.labels)
	}
}

func TestMaxWaitIncludesTheWaitForASession(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var attempts atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// With their pauses, so many attempts do not fit into the timeout of one call.
		if r.URL.Path == "/v1/sessions" && attempts.Add(1) == 6 {
			cancel()
		}
		w.WriteHeader(http.StatusNotFound)
	}))
	defer server.Close()
	c, err := New(Config{Endpoints: []string{server.URL}, Timeout: 100 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Lock(ctx, "a", MaxWait(time.Hour)); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

func TestCallersWithoutASessionEndAfterOneTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, err := New(Config{Endpoints: []string{"127.0.0.1:1"}})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		go c.Lock(t.Context(), "a", MaxWait(0))
		time.Sleep(time.Second) // The time is simulated.
		began := time.Now()
		_, err = c.Lock(t.Context(), "b", MaxWait(0))
		if took := time.Since(began); !errors.Is(err, ErrUnavailable) || took > c.config.Timeout {
			t.Errorf("got %v after %v", err, took)
		}
	})
}
