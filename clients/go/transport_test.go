//go:build go1.26

package coterie

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"coterie/api"
)

func TestANewClientDoesNotRepeatSlowHandshakes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var requests atomic.Int64
		c := clientOf(t, func(*http.Request) (int, string) {
			requests.Add(1)
			time.Sleep(8 * time.Second)
			return http.StatusOK, "{}"
		})
		c.transport.endpoints.urls = []string{"http://a:1", "http://b:1", "http://c:1"}
		// Three probes, the handshake, and the read.
		if _, err := Call(t.Context(), c, api.GetLock{Name: "a"}); err != nil || requests.Load() != 5 {
			t.Errorf("%d requests, %v", requests.Load(), err)
		}
	})
}

// busyNodes close each connection after a wait.
type busyNodes struct {
	wait        time.Duration
	connections atomic.Int64
}

func (n *busyNodes) RoundTrip(request *http.Request) (*http.Response, error) {
	n.connections.Add(1)
	if !sleep(request.Context(), n.wait) {
		return nil, request.Context().Err()
	}
	return nil, io.EOF
}

func TestANewClientPausesWhileNoNodeHasTimeForIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, nodes := clientOf(t, nil), &busyNodes{wait: 10 * time.Second}
		c.transport.endpoints.http.Transport = nodes
		c.transport.endpoints.urls = []string{"http://a:1", "http://b:1", "http://c:1"}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := Call(ctx, c, api.GetLock{Name: "a"}); !isDefinite(err) {
			t.Errorf("got %v", err)
		}
		// Five rounds of probes, with the shortest pauses.
		if got := nodes.connections.Load(); got > 15 {
			t.Errorf("%d connections", got)
		}
	})
}

func TestANewClientDoesNotPauseAfterAShortOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, nodes := clientOf(t, nil), &busyNodes{wait: 6 * time.Second}
		c.transport.endpoints.http.Transport = nodes
		c.transport.endpoints.urls = []string{"http://a:1", "http://b:1", "http://c:1"}
		ctx, cancel := context.WithTimeout(t.Context(), 7*time.Second)
		defer cancel()
		Call(ctx, c, api.GetLock{Name: "a"})
		if got := nodes.connections.Load(); got <= 3 {
			t.Errorf("no connection after the %d probes", got)
		}
	})
}

func TestASlowChannelIsKeptUntilAnotherIsOpen(t *testing.T) {
	var handshakes atomic.Int64
	overdue := newSignal()
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if handshakes.Add(1) > 1 {
			overdue.send()
			<-r.Context().Done()
			return
		}
		w.Header().Set(clusterHeader, "id")
		conn, _ := websocket.Accept(w, r, nil)
		defer conn.CloseNow()
		conn.Read(t.Context())
		<-overdue
		conn.Write(t.Context(), websocket.MessageText, []byte("[[1, 200, {}, 1, {}]]"))
		conn.Read(t.Context())
	}))
	defer node.Close()
	c, _ := New(Config{Endpoints: []string{node.URL}, Timeout: 30 * time.Second})
	defer c.Close()
	if _, err := Call(t.Context(), c, api.RenewSession{ID: "a"}); err != nil {
		t.Error(err)
	}
}

func TestABurstOfAcquiresIsLimitedButAllCanWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const count = 5 * windowPlaces
		var starting atomic.Int64
		var known sync.Map
		var queued, callers sync.WaitGroup
		queued.Add(count)
		c := clientOf(t, func(request *http.Request) (int, string) {
			if strings.HasSuffix(request.URL.Path, "/acquire") {
				if _, ok := known.LoadOrStore(request.URL.Path, nil); !ok {
					if starting.Add(1) > acquiresMax+windowPlaces {
						t.Error("too many new acquires")
					}
					time.Sleep(time.Millisecond)
					starting.Add(-1)
					queued.Done()
				}
				if body, _ := io.ReadAll(request.Body); strings.Contains(string(body), `"poll":"0ms"`) {
					return http.StatusConflict, `{"status": 409, "code": "still_waiting", "definite": false, "retryable": true}`
				}
				queued.Wait()
			}
			return http.StatusOK, `{"token": 1, "expires_in_ms": 10000}`
		})
		for i := range count {
			callers.Go(func() {
				if _, err := c.Lock(t.Context(), fmt.Sprint(i), MaxWait(time.Minute)); err != nil {
					t.Error(err)
				}
			})
		}
		callers.Wait()
	})
}

func TestANewClientConnectsOnceToEachEndpoint(t *testing.T) {
	var connections sync.Map
	serve := func(w http.ResponseWriter, r *http.Request) {
		if first, _ := connections.LoadOrStore(r.Host, r.RemoteAddr); first != r.RemoteAddr {
			t.Errorf("%s has its own connection", r.URL)
		}
		w.Header().Set(clusterHeader, "id")
		if r.URL.Path == livenessPath {
			io.WriteString(w, "{}")
			return
		}
		conn, _ := websocket.Accept(w, r, nil)
		defer conn.CloseNow()
		conn.Read(t.Context())
		conn.Write(t.Context(), websocket.MessageText, []byte("[[1, 200, {}, 1, {}]]"))
		conn.Read(t.Context())
	}
	var endpoints []string
	for range 3 {
		node := httptest.NewServer(http.HandlerFunc(serve))
		defer node.Close()
		endpoints = append(endpoints, node.URL)
	}
	c, _ := New(Config{Endpoints: endpoints, Timeout: 30 * time.Second})
	defer c.Close()
	if _, err := Call(t.Context(), c, api.GetLock{Name: "a"}); err != nil {
		t.Error(err)
	}
}
