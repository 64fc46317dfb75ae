package coterie

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"coterie/api"
)

const (
	// compareTimeout is how long the endpoints have to name their cluster after the first one has responded or failed.
	compareTimeout = 500 * time.Millisecond
	// A name often has addresses that this machine cannot reach, such as those of IPv6. So after one address has
	// responded, the others get only as much time again, and at least otherAddressesWait.
	otherAddressesWait = 50 * time.Millisecond
)

const livenessPath = "/livez"

// compareClusters asks all endpoints for their cluster. If there were several, two clients with
// these endpoints could hold the same lock.
//
// While none responds, they may be busy with a crowd of new clients, so it waits. If all attempts fail
// only after such a wait, it returns errNoTime.
func (t *transport) compareClusters(l *link, nodes []endpoint) error {
	ctx, cancel := context.WithTimeout(l.ctx, connectTimeout)
	defer cancel()
	began := time.Now()
	var firstEnded time.Duration
	limitTheOthers := sync.OnceFunc(func() {
		firstEnded = time.Since(began)
		t.slowness.Store(max(t.slowness.Load(), int64(firstEnded)))
		time.AfterFunc(max(compareTimeout, firstEnded), cancel)
	})
	ids := make([]string, len(nodes))
	var hasResponse atomic.Bool
	var probes sync.WaitGroup
	contexts, cancels := map[string]context.Context{}, map[string]context.CancelFunc{}
	for _, base := range t.endpoints.urls {
		contexts[base], cancels[base] = context.WithCancel(ctx)
	}
	for i, node := range nodes {
		spawn(&probes, func() {
			// The channel reuses the connection to its node, if the response was read to its end.
			probe := message{method: http.MethodGet, path: livenessPath, closesConnection: node != l.node}
			if response, problem := t.open(contexts[node.url], node, probe); problem == nil {
				hasResponse.Store(true)
				ids[i] = response.Header.Get(clusterHeader)
				io.CopyN(io.Discard, response.Body, 1<<10)
				response.Body.Close()
			}
			if ids[i] != "" {
				time.AfterFunc(max(otherAddressesWait, time.Since(began)), cancels[node.url])
			}
			limitTheOthers()
		})
	}
	probes.Wait()
	id := cmp.Or(ids...)
	switch {
	case hasResponse.Load():
	case firstEnded > crowdWait:
		return errNoTime
	default:
		t.slowness.Store(0) // They are not slow, but unreachable.
	}
	if slices.ContainsFunc(ids, func(other string) bool { return other != "" && other != id }) {
		return &Error{Code: api.ErrWrongCluster, Definite: true, Detail: fmt.Sprintf(
			"the endpoints %q belong to the clusters %q; use those of one cluster", nodes, ids)}
	}
	if l.ctx.Err() != nil || t.learn(id) == "" {
		return nil
	}
	if at := slices.Index(nodes, l.node); at >= 0 && ids[at] != "" {
		return nil
	}
	if id != "" {
		// The next endpoint in the order may be unreachable too.
		t.leaveFor(l, nodes[slices.Index(ids, id)])
	}
	return fmt.Errorf("%s: %w", l.node, errTimeout)
}
