//go:build go1.26

package coterie

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"coterie/api"
)

func TestAQueueThatMovesOutlastsTheTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var inProgress atomic.Int64
		c := clientOf(t, func(request *http.Request) (int, string) {
			if request.Method != http.MethodPost {
				return http.StatusOK, "{}"
			}
			body, _ := io.ReadAll(request.Body)
			puts := int64(strings.Count(string(body), `"body"`))
			if inProgress.Add(puts) > windowPlaces {
				t.Error("more calls than the window allows")
			}
			defer inProgress.Add(-puts)
			time.Sleep(time.Second)
			return http.StatusOK, allPut(int(puts))
		})
		c.config.Timeout = 6 * time.Second
		var puts sync.WaitGroup
		for range 10 * windowPlaces {
			puts.Go(func() {
				if _, err := Call(t.Context(), c, api.PutJob{Tube: "a"}); err != nil {
					t.Error(err)
				}
			})
		}
		puts.Wait()
	})
}

func TestAQueuedCallEndsWithoutEffect(t *testing.T) {
	for _, want := range []error{context.Canceled, ErrClosed, ErrUnavailable} {
		synctest.Test(t, func(t *testing.T) {
			c := clientOf(t, func(request *http.Request) (int, string) {
				if strings.HasSuffix(request.URL.Path, "/jobs") {
					t.Error("the put was sent")
				}
				return http.StatusOK, "{}"
			})
			// All but the first have ended, and keep their places behind it.
			put := message{operation: "putJob", params: map[string]string{"tube": "a"}}
			c.window.add(put)
			for range windowPlaces - 1 {
				c.window.leave(c.window.add(put), nil)
			}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if _, err := Call(ctx, c, api.TouchJob{Job: 1}); err != nil {
				t.Error(err)
			}
			if end := map[error]func(){context.Canceled: cancel, ErrClosed: func() { c.Close() }}[want]; end != nil {
				time.AfterFunc(time.Second, end)
			}
			if _, err := Call(ctx, c, api.PutJob{Tube: "a"}); !errors.Is(err, want) || !isDefinite(err) {
				t.Errorf("got %v; want %v", err, want)
			}
		})
	}
}

func TestClientsTryTheirEndpointsInAnyOrder(t *testing.T) {
	for value, want := range map[string]int{"": 6, "1": 1} {
		t.Setenv("COTERIE_NO_SHUFFLE", value)
		orders := map[string]bool{}
		for range 1000 {
			orders[strings.Join(shuffled([]string{"a", "b", "c"}), "")] = true
		}
		if len(orders) != want {
			t.Errorf("COTERIE_NO_SHUFFLE=%s: got %v", value, orders)
		}
	}
}
