package coterie

import (
	"context"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
)

// An endpoint is a base URL, or one of several addresses of its name.
type endpoint struct {
	url     string
	address string // empty if the host of the URL is resolved for each connection
}

func (e endpoint) String() string {
	if e.address == "" {
		return e.url
	}
	return e.url + " (" + e.address + ")"
}

// differsInFamily reports whether one endpoint is an IPv4 address of a name, and the other an IPv6 address.
func (e endpoint) differsInFamily(other endpoint) bool {
	return e.address != "" && other.address != "" && strings.Contains(e.address, ":") != strings.Contains(other.address, ":")
}

// endpoints makes each address of a name an endpoint, so that a client can leave a frozen node for another one with
// that name. A name with one address, or without a known one, stays one endpoint. So does a name behind a proxy.
//
// New addresses are read only when the client looks for another node. So it stays with a node that works, also if
// the name no longer has that address.
type endpoints struct {
	urls     []string
	names    map[string]string // the hosts that the client resolves, by URL
	resolver *resolver
	http     *http.Client // for the endpoints without an address
	lookups  func() <-chan struct{}

	mu    sync.Mutex
	order []endpoint
	pools map[endpoint]*http.Client // net/http chooses a connection only by its URL, so each address has its own pool
}

func newEndpoints(urls []string, resolver *resolver, client *http.Client, proxy func(*http.Request) (*url.URL, error)) *endpoints {
	e := &endpoints{urls: shuffled(urls), names: map[string]string{}, resolver: resolver, http: client, pools: map[endpoint]*http.Client{}}
	for _, base := range urls {
		parsed, _ := url.Parse(base) // parseEndpoints has checked it
		through, _ := proxy(&http.Request{URL: parsed})
		if _, err := netip.ParseAddr(parsed.Hostname()); err != nil && through == nil {
			e.names[base] = parsed.Hostname()
		}
	}
	e.lookups = sync.OnceValue(e.startLookups)
	return e
}

// startLookups returns a channel that is closed when the first request should no longer wait for addresses.
func (e *endpoints) startLookups() <-chan struct{} {
	wait := lookupWait
	if len(e.urls) > 1 {
		wait = freshWait // Another URL may be usable.
	}
	var lookups []<-chan struct{}
	for _, name := range e.names {
		lookups = append(lookups, e.resolver.prefetch(name))
	}
	ctx, cancel := context.WithTimeout(e.resolver.ctx, wait)
	if len(lookups) == 0 {
		cancel()
	}
	e.resolver.background.start(func() {
		defer cancel()
		for _, ended := range lookups {
			select {
			case <-ended:
			case <-ctx.Done():
			}
		}
	})
	return ctx.Done()
}

// all returns the present endpoints, in the order in which to try them.
func (e *endpoints) all() []endpoint {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.update()
	return slices.Clone(e.order)
}

func (e *endpoints) count() int64 { return int64(len(e.all())) }

// after returns the endpoint to try when the client leaves one.
//
// If that one has worked until now, its IP version comes first. An address of the other version may be
// unreachable, or belong to the same node.
func (e *endpoints) after(left endpoint, hasWorked bool) endpoint {
	if left.address != "" {
		e.resolver.refresh(e.names[left.url]) // Its nodes may have moved.
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	at := slices.Index(e.order, left) + 1
	e.order = slices.Concat(e.order[at:], e.order[:at])
	e.update()
	if hasWorked {
		others := slices.DeleteFunc(slices.Clone(e.order), func(each endpoint) bool { return !left.differsInFamily(each) })
		e.order = append(slices.DeleteFunc(e.order, left.differsInFamily), others...)
	}
	return e.order[0]
}

// update removes the addresses that DNS no longer has, and appends the new ones.
func (e *endpoints) update() {
	var found []endpoint
	for _, base := range e.urls {
		addresses := e.resolver.lastAddresses(e.names[base])
		if len(addresses) < 2 {
			addresses = []string{""}
		}
		for _, address := range shuffled(addresses) {
			found = append(found, endpoint{base, address})
		}
	}
	e.order = slices.DeleteFunc(e.order, func(each endpoint) bool { return !slices.Contains(found, each) })
	for _, each := range found {
		if !slices.Contains(e.order, each) {
			e.order = append(e.order, each)
		}
	}
}

// client returns the HTTP client for an endpoint. Its requests have the name in their URL, so TLS checks the name.
func (e *endpoints) client(node endpoint) *http.Client {
	if node.address == "" {
		return e.http
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.pools[node] == nil {
		client, pool := *e.http, e.http.Transport.(*http.Transport).Clone()
		dial := pool.DialContext
		pool.DialContext = func(ctx context.Context, network, hostPort string) (net.Conn, error) {
			_, port, _ := net.SplitHostPort(hostPort)
			return dial(ctx, network, net.JoinHostPort(node.address, port))
		}
		client.Transport = pool
		e.pools[node] = &client
	}
	return e.pools[node]
}

// closeIdleConnections also forgets the pools of addresses that DNS no longer has.
func (e *endpoints) closeIdleConnections() {
	e.http.CloseIdleConnections()
	e.mu.Lock()
	defer e.mu.Unlock()
	for node, pool := range e.pools {
		pool.CloseIdleConnections()
		if !slices.Contains(e.order, node) {
			delete(e.pools, node)
		}
	}
}
