package coterie

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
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
	c.transport.http.Transport = node
	t.Cleanup(func() { c.Close() })
	return c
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
	if problem, ok := errors.AsType[*Error](err); !ok || problem.Code != "" {
		t.Errorf("got %#v", err)
	}
}
