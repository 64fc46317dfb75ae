package coterie

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"coterie/api"
)

// repeatMax is how long a write with a slot is repeated. The cluster keeps its outcome twice as long.
const repeatMax = 15 * time.Minute

// slots makes the idempotency keys of a client. The cluster keeps only the last outcome of each
// slot, so it needs memory for the concurrent calls, and not for all.
type slots struct {
	mu    sync.Mutex
	free  []string
	calls int64
}

// withKey gives a write a key, unless it has one. Call done when the request is not repeated any more.
func (s *slots) withKey(request api.Request) (_ api.Request, done func()) {
	if request.IdempotencyKey != "" || request.Method == http.MethodGet {
		return request, func() {}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.free) == 0 {
		s.free = append(s.free, rand.Text())
	}
	name := s.free[len(s.free)-1]
	s.free = s.free[:len(s.free)-1]
	s.calls++
	request.IdempotencyKey = fmt.Sprintf("~%s:%d", name, s.calls)
	return request, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.free = append(s.free, name)
	}
}

// mayBeForgotten reports whether a repeat could take effect again.
func mayBeForgotten(key string, firstSent time.Time) bool {
	return strings.HasPrefix(key, "~") && term{sent: firstSent}.age() > repeatMax
}
