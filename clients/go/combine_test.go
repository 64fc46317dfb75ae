//go:build go1.26

package coterie

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"coterie/api"
)

// allPut returns the response to a request whose jobs were all put.
func allPut(jobs int) string {
	return `{"answers":` + string(array(slices.Repeat([][]byte{[]byte(`{"status":201,"body":{"job":1}}`)}, jobs))) + "}"
}

// recording returns a client whose node gets each put request with its number, and the list of their keys and bodies.
func recording(t *testing.T, respond func(number int, body string) (int, string)) (*Client, *[][2]string) {
	var requests [][2]string
	var mu sync.Mutex
	c := clientOf(t, func(request *http.Request) (int, string) {
		if request.Method != http.MethodPost {
			return http.StatusOK, "{}"
		}
		conn, _ := net.Pipe()
		httptrace.ContextClientTrace(request.Context()).GotConn(httptrace.GotConnInfo{Conn: conn})
		body, _ := io.ReadAll(request.Body)
		mu.Lock()
		defer mu.Unlock()
		requests = append(requests, [2]string{request.Header.Get("Idempotency-Key"), string(body)})
		return respond(len(requests), string(body))
	})
	return c, &requests
}

// startCombined sends these bodies as one request, whatever the scheduler does.
func startCombined(c *Client, bodies ...string) (g *combinedPuts, puts []*combinedPut) {
	for _, body := range bodies {
		puts = append(puts, &combinedPut{body: []byte(`{"body":` + body + "}"), done: make(chan struct{})})
		g, _ = c.combiner.join("a", puts[len(puts)-1])
	}
	c.combiner.close(g)
	go c.sendCombined(g)
	return g, puts
}

func TestACancelledPutLeavesItsRequestOnlyIfNoAttemptCanTakeEffect(t *testing.T) {
	for _, definite := range []string{"true", "false"} {
		synctest.Test(t, func(t *testing.T) {
			c, requests := recording(t, func(number int, body string) (int, string) {
				if number == 1 {
					return http.StatusServiceUnavailable, `{"code": "no_leader", "retryable": true, "definite": ` + definite + "}"
				}
				return http.StatusOK, allPut(strings.Count(body, `"body"`))
			})
			g, puts := startCombined(c, "1", "2", "3")
			synctest.Wait() // until the pause after the first attempt
			last, hasLeft := g.leave(puts[0])
			<-puts[1].done
			first, second := (*requests)[0], (*requests)[1]
			if !hasLeft || last.Code != api.ErrNoLeader || last.Definite != (definite == "true") || puts[1].err != nil {
				t.Errorf("the cancelled put got %v, and another one %v", &last, puts[1].err)
			}
			if last.Definite && (second[0] == first[0] || second[1] != `{"jobs":[{"body":2},{"body":3}]}`) || !last.Definite && second != first {
				t.Errorf("definite: %s; sent %v", definite, *requests)
			}
		})
	}
}

func TestAnUnreadableBodyFailsNoOtherPut(t *testing.T) {
	c, _ := recording(t, func(_ int, body string) (int, string) {
		if strings.Contains(body, `"\ud800"`) {
			return http.StatusBadRequest, `{"code": "bad_request", "field": "body", "definite": true}`
		}
		return http.StatusOK, allPut(strings.Count(body, `"body"`))
	})
	_, puts := startCombined(c, "1", `"\ud800"`)
	if <-puts[0].done; puts[0].err != errAlone {
		t.Errorf("got %v", puts[0].err)
	}
	jobs := []api.PutJob{{Tube: "a", Body: 1}, {Tube: "b", Body: 2}, {Tube: "a", Body: api.Payload(`"\ud800"`)}, {Tube: "a", Body: 3}}
	results, err := c.PutMany(context.Background(), jobs)
	for i, result := range results {
		if (result.Err != nil) != (i == 2) || !errors.Is(err, api.ErrBadRequest) {
			t.Errorf("jobs[%d]: got %v and %v", i, result.Err, err)
		}
	}
}

func TestPutManyRefusesAnIdempotencyKey(t *testing.T) {
	c, requests := recording(t, nil)
	_, err := c.PutMany(t.Context(), []api.PutJob{{Tube: "a", Body: 1}, {Tube: "a", Body: 1, IdempotencyKey: "k"}})
	if err == nil || !strings.Contains(err.Error(), "jobs[1]: IdempotencyKey") || len(*requests) > 0 {
		t.Errorf("got %v after %v", err, *requests)
	}
}
