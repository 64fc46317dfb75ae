package coterie

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
)

func TestALookupOutlivesItsAttemptAndItsResultOutlivesDNS(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	responses := make(chan error)
	r := newResolver(t.Context(), &group{})
	r.lookup = func(ctx context.Context, _ string) ([]string, error) {
		select {
		case err := <-responses:
			// Nothing listens at the first address.
			return []string{"::1", "127.0.0.1"}, err
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	dial := func() error {
		conn, err := r.dial(t.Context(), "tcp", "node.example:"+port)
		if err == nil {
			conn.Close()
		}
		return err
	}
	if err := dial(); err == nil || !strings.HasPrefix(err.Error(), "DNS: cannot resolve node.example") {
		t.Fatalf("without an address: %v", err)
	}
	for _, response := range []error{nil, errors.New("server failure")} {
		_, running, _ := r.refresh("node.example")
		responses <- response
		<-running
		// The lookup that this starts does not end.
		if err := dial(); err != nil {
			t.Fatalf("after the response %v: %v", response, err)
		}
	}
}
