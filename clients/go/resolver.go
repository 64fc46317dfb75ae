package coterie

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"
)

const (
	// lookupWait is how long an attempt waits for the first addresses of a host.
	lookupWait = time.Second
	// freshWait is how long the attempt that starts a lookup waits if there are earlier addresses. A node may have moved.
	freshWait = 100 * time.Millisecond
	// refreshPause is the time between two lookups of a host, so that a failover finds its present address.
	refreshPause = 10 * time.Second
)

var errSlowDNS = errors.New("no response yet; check the name servers in resolv.conf")

// A resolver looks up host names apart from connecting, and keeps the last addresses of each.
//
// If the first name server is dead, every lookup takes 5 s, and a failover could cost a session. So
// a lookup outlives the attempt that has started it, and attempts use the last addresses meanwhile.
type resolver struct {
	ctx        context.Context
	background *group
	lookup     func(ctx context.Context, host string) ([]string, error)

	mu    sync.Mutex
	hosts map[string]*resolved
}

// resolved is the result of the lookups of one host.
type resolved struct {
	addresses    []string
	err          error
	isPrefetched bool          // no connection has used the result of the first lookup
	running      chan struct{} // closed at the end of the lookup in progress; nil without one
}

func newResolver(ctx context.Context, background *group) *resolver {
	return &resolver{ctx: ctx, background: background, lookup: net.DefaultResolver.LookupHost, hosts: map[string]*resolved{}}
}

// dial connects to the first address of a host that accepts it.
func (r *resolver) dial(ctx context.Context, network, address string) (conn net.Conn, err error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	ips, err := r.resolve(ctx, host)
	for i, ip := range ips {
		var dialer net.Dialer
		if i < len(ips)-1 {
			dialer.Timeout = lookupWait
		}
		if conn, err = dialer.DialContext(ctx, network, net.JoinHostPort(ip, port)); err == nil {
			break
		}
	}
	return conn, err
}

func (r *resolver) resolve(ctx context.Context, host string) ([]string, error) {
	if _, err := netip.ParseAddr(host); err == nil {
		return []string{host}, nil
	}
	if addresses := r.takePrefetched(host); len(addresses) > 0 {
		return addresses, nil
	}
	known, running, wait := r.refresh(host)
	select {
	case <-running:
	case <-time.After(wait):
	case <-ctx.Done():
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(known.addresses) == 0 {
		return nil, fmt.Errorf("DNS: cannot resolve %s: %w", host, cmp.Or(known.err, errSlowDNS))
	}
	return known.addresses, nil
}

// prefetch starts the first lookup of a host, and returns a channel that is closed at its end.
func (r *resolver) prefetch(host string) <-chan struct{} {
	known, running, _ := r.refresh(host)
	r.mu.Lock()
	defer r.mu.Unlock()
	known.isPrefetched = true
	return running
}

// takePrefetched returns the result of prefetch to the first connection, which then needs no second lookup.
func (r *resolver) takePrefetched(host string) []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	known := r.hosts[host]
	if known == nil || !known.isPrefetched {
		return nil
	}
	known.isPrefetched = false
	return known.addresses
}

// lastAddresses returns the known addresses of a host, without a lookup.
func (r *resolver) lastAddresses(host string) []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if known := r.hosts[host]; known != nil {
		return known.addresses
	}
	return nil
}

// refresh starts a lookup unless one is in progress, and returns how long the caller should wait for it.
func (r *resolver) refresh(host string) (known *resolved, running chan struct{}, wait time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if known = r.hosts[host]; known == nil {
		known = &resolved{}
		r.hosts[host] = known
		r.background.start(func() {
			for sleep(r.ctx, refreshPause) {
				r.refresh(host)
			}
		})
	}
	if known.running == nil {
		known.running, wait = make(chan struct{}), freshWait
		r.background.start(func() {
			addresses, err := r.lookup(r.ctx, host)
			r.mu.Lock()
			defer r.mu.Unlock()
			if known.err = err; err == nil {
				known.addresses = addresses
			}
			close(known.running)
			known.running = nil
		})
	}
	if len(known.addresses) == 0 {
		wait = lookupWait
	}
	return known, known.running, wait
}
