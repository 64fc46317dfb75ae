//go:build go1.26

package coterie

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"coterie/api"
)

// A fakeNode responds to requests without a socket, so that the time can be simulated.
type fakeNode func(*http.Request) (status int, body string)

func (node fakeNode) RoundTrip(request *http.Request) (*http.Response, error) {
	status, body := node(request)
	response := httptest.NewRecorder()
	response.WriteHeader(status)
	response.WriteString(body)
	return response.Result(), nil
}

func clientOf(t *testing.T, node fakeNode) *Client {
	c, err := New(Config{Endpoints: []string{"127.0.0.1:1"}, Timeout: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	c.transport.endpoints.http.Transport = node
	t.Cleanup(func() { c.Close() })
	return c
}

func TestAKeyHasTheTimeOfItsCall(t *testing.T) {
	s := slots{name: "a"}
	first, _ := s.withKey(api.Request{Wait: time.Second}, 1500*time.Millisecond)
	second, _ := s.withKey(api.Request{}, time.Hour)
	if got := first.IdempotencyKey + " " + second.IdempotencyKey; got != "~a.0:1:3s ~a.1:2:1800s" {
		t.Error(got)
	}
}

func TestClientsShareTheirSlots(t *testing.T) {
	var keys []string
	for range 2 {
		c := clientOf(t, func(request *http.Request) (int, string) {
			if key := request.Header.Get("Idempotency-Key"); key != "" {
				keys = append(keys, key)
			}
			return http.StatusOK, "{}"
		})
		if _, err := c.insist(t.Context(), requestOf(api.DeleteJob{Job: 1})); err != nil {
			t.Fatal(err)
		}
		c.Close()
	}
	slot, _, _ := strings.Cut(keys[0], ":")
	if !strings.HasPrefix(keys[1], slot+":") || keys[1] == keys[0] {
		t.Error(keys)
	}
}

func TestADroppedOutcomeEndsACallWithoutATimeLimit(t *testing.T) {
	c := clientOf(t, func(*http.Request) (int, string) {
		return http.StatusGatewayTimeout, `{"status": 504, "code": "timeout", "retryable": false, "definite": false}`
	})
	if _, err := c.insist(t.Context(), requestOf(api.DeleteJob{Job: 1})); err == nil || isDefinite(err) {
		t.Errorf("got %v", err)
	}
}

func TestACallWithASlotIsRepeatedFor15Minutes(t *testing.T) {
	const unknown, definite = `{"code": "no_leader", "retryable": true, "definite": false}`,
		`{"code": "no_leader", "retryable": true, "definite": true}`
	for _, test := range []struct {
		outage       time.Duration
		problem, key string
		givesUp      bool
	}{
		{14 * time.Minute, unknown, "", false},
		{16 * time.Minute, unknown, "", true},
		{16 * time.Minute, definite, "", false},
		{16 * time.Minute, unknown, "order-4711", false},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			c := clientOf(t, func(*http.Request) (int, string) {
				if time.Since(began) < test.outage {
					return http.StatusServiceUnavailable, test.problem
				}
				return http.StatusOK, "{}"
			})
			_, err := Call(t.Context(), c, api.PutJob{Tube: "a", Body: "b", IdempotencyKey: test.key})
			isUnknown := errors.Is(err, ErrUnavailable) && !isDefinite(err)
			if test.givesUp && !isUnknown || !test.givesUp && err != nil {
				t.Errorf("%v: got %v", test, err)
			}
		})
	}
}

func TestAnUnsentAttemptDoesNotAdoptTheErrorOfAnotherCall(t *testing.T) {
	ctx, cancel := context.WithCancelCause(t.Context())
	// The first request is the handshake of the channel.
	c := clientOf(t, func(*http.Request) (int, string) {
		cancel(&Error{Code: api.ErrLockHeld, Status: http.StatusConflict, Definite: true})
		return http.StatusNotFound, ""
	})
	_, err := Call(ctx, c, api.PutJob{Tube: "a", Body: "b"})
	if problem, ok := asError(err); !ok || problem.Code != "" {
		t.Errorf("got %#v", err)
	}
}

func TestARushedLastAttemptDoesNotHideARateLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clientOf(t, nil)
		node := &stallingNode{}
		c.transport.endpoints.http.Transport = node
		_, err := c.do(t.Context(), requestOf(api.DeleteJob{Job: 1}), time.Second)
		if node.attempts != 2 || !hasCode(err, api.ErrRateLimited) || errors.Is(err, ErrUnavailable) {
			t.Errorf("got %v after %d attempts", err, node.attempts)
		}
	})
}

// A stallingNode refuses the first write, and does not respond to later ones.
type stallingNode struct{ attempts int }

func (node *stallingNode) RoundTrip(request *http.Request) (*http.Response, error) {
	status, body := http.StatusNotFound, ""
	if request.Method != http.MethodGet {
		if node.attempts++; node.attempts > 1 {
			<-request.Context().Done()
			return nil, request.Context().Err()
		}
		status, body = http.StatusTooManyRequests, `{"code": "rate_limited", "retryable": true, "definite": true}`
	}
	return fakeNode(func(*http.Request) (int, string) { return status, body }).RoundTrip(request)
}

func TestALockIsReleasedAtOnceIfItsDelayIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		isReleased := false
		c := clientOf(t, func(request *http.Request) (int, string) {
			if request.URL.Path == "/v1/locks/a/release" {
				if body, _ := io.ReadAll(request.Body); strings.Contains(string(body), "after") {
					return http.StatusForbidden, `{"code": "forbidden", "definite": true}`
				}
				isReleased = true
			}
			return http.StatusOK, `{"token": 1, "expires_in_ms": 10000}`
		})
		lock, err := c.Lock(t.Context(), "a")
		if err != nil {
			t.Fatal(err)
		}
		if err := lock.ReleaseAfter(time.Hour); !errors.Is(err, api.ErrForbidden) || errors.Is(err, ErrLost) || !isReleased {
			t.Errorf("got %v; released: %v", err, isReleased)
		}
	})
}

func TestADelayedReleaseOutlastsAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		c := clientOf(t, func(request *http.Request) (int, string) {
			if request.URL.Path == "/v1/locks/a/release" && time.Since(began) < 2*closeTimeout {
				return http.StatusServiceUnavailable, `{"code": "no_leader", "retryable": true, "definite": false}`
			}
			return http.StatusOK, `{"token": 1, "expires_in_ms": 10000}`
		})
		lock, err := c.Lock(t.Context(), "a")
		if err != nil {
			t.Fatal(err)
		}
		if err := lock.ReleaseAfter(time.Hour); err != nil {
			t.Error(err)
		}
	})
}
