package coterie

import (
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
		c.transport.config.Endpoints = []string{"http://a:1", "http://b:1", "http://c:1"}
		// Three probes, the handshake, and the read.
		if _, err := Call(t.Context(), c, api.GetLock{Name: "a"}); err != nil || requests.Load() != 5 {
			t.Errorf("%d requests, %v", requests.Load(), err)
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
					return http.StatusAccepted, "{}"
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
