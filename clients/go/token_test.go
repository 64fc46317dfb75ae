//go:build go1.26

package coterie

import (
	"errors"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestAWatchOutlastsATokenFunctionThatHasWorked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var failuresLeft, streams atomic.Int64
		c := clientOf(t, func(request *http.Request) (int, string) {
			if request.URL.Path != "/v1/watch" {
				return http.StatusOK, "{}"
			}
			if streams.Add(1) == 1 {
				failuresLeft.Store(10)
				return http.StatusOK, "event: bye\n\n"
			}
			return http.StatusOK, "event: lock\nid: 5\ndata: {\"index\": 5}\n\n"
		})
		outage := errors.New("the vault is down")
		c.isTokenReplaceable = true
		c.transport.config.Token = func() (string, error) {
			if failuresLeft.Add(-1) >= 0 {
				return "", outage
			}
			return "ct_1", nil
		}

		failuresLeft.Store(10)
		for _, err := range c.Watch(t.Context(), "/locks/a") {
			if !errors.Is(err, outage) {
				t.Fatalf("before the function has worked: got %v", err)
			}
		}
		failuresLeft.Store(0)
		for event, err := range c.Watch(t.Context(), "/locks/a") {
			if err != nil || event.Index != 5 {
				t.Errorf("got %v, %v", event, err)
			}
			break
		}
	})
}
