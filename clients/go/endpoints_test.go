//go:build go1.26

package coterie

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"coterie/api"
)

// clientOfName returns a client whose only URL has these addresses. Those with a cluster have a node, which has no
// channel. The others ignore connections.
func clientOfName(t *testing.T, addresses []string, clusters map[string]string) *Client {
	c, err := New(Config{Endpoints: []string{"http://coterie.example:1"}, Timeout: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	e := c.transport.endpoints
	e.resolver.lookup = func(context.Context, string) ([]string, error) { return addresses, nil }
	e.http.Transport.(*http.Transport).DialContext = func(ctx context.Context, _, address string) (net.Conn, error) {
		host, _, _ := net.SplitHostPort(address)
		if clusters[host] == "" {
			<-c.ctx.Done()
			return nil, c.ctx.Err()
		}
		near, far := net.Pipe()
		go io.Copy(io.Discard, far)
		go func() {
			time.Sleep(time.Millisecond)
			fmt.Fprintf(far, "HTTP/1.1 200 OK\r\n%s: %s\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}", clusterHeader, clusters[host])
		}()
		return near, nil
	}
	return c
}

func TestAFirstWriteDoesNotWaitForUnreachableAddresses(t *testing.T) {
	t.Setenv("COTERIE_NO_SHUFFLE", "1")
	synctest.Test(t, func(t *testing.T) {
		c := clientOfName(t, []string{"fd00::1", "fd00::2", "10.0.0.1"}, map[string]string{"10.0.0.1": "one"})
		ctx, cancel := context.WithTimeout(t.Context(), 2*otherAddressesWait) // of simulated time
		defer cancel()
		if _, err := c.Do(ctx, api.Request{Method: http.MethodPost, Path: "/v1/sessions"}); err != nil {
			t.Error(err)
		}
	})
}

func TestTwoClustersWithOneNameGetNoWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clientOfName(t, []string{"10.0.0.1", "10.0.0.2"}, map[string]string{"10.0.0.1": "one", "10.0.0.2": "two"})
		_, err := c.Do(t.Context(), api.Request{Method: http.MethodPost, Path: "/v1/sessions"})
		if !errors.Is(err, api.ErrWrongCluster) || !strings.Contains(err.Error(), "http://coterie.example:1 (10.0.0.2)") {
			t.Errorf("got %v", err)
		}
	})
}

func TestTheFamilyThatHasWorkedComesFirst(t *testing.T) {
	t.Setenv("COTERIE_NO_SHUFFLE", "1")
	synctest.Test(t, func(t *testing.T) {
		e := clientOfName(t, []string{"10.0.0.1", "fd00::1", "10.0.0.2"}, nil).transport.endpoints
		<-e.lookups()
		node, got := e.all()[0], ""
		for i := range 3 {
			node = e.after(node, i == 0)
			got += " " + node.address
		}
		if got != " 10.0.0.2 10.0.0.1 fd00::1" {
			t.Errorf("got%s", got)
		}
	})
}

func TestOnlyAProxyResolvesTheNamesBehindIt(t *testing.T) {
	for _, through := range []*url.URL{nil, {Host: "proxy.example"}} {
		synctest.Test(t, func(t *testing.T) {
			var lookups atomic.Int64
			r := newResolver(t.Context(), &group{})
			r.lookup = func(context.Context, string) ([]string, error) {
				lookups.Add(1)
				return []string{"10.0.0.1", "10.0.0.2"}, nil
			}
			e := newEndpoints([]string{"https://coterie.example"}, r, nil, http.ProxyURL(through))
			<-e.lookups()
			if isDirect := through == nil; (e.count() == 2) != isDirect || (lookups.Load() == 1) != isDirect {
				t.Errorf("proxy %v: %v after %d lookups", through, e.all(), lookups.Load())
			}
		})
	}
}
