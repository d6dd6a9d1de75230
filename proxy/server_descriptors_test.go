package proxy

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"syscall"
	"testing"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestNoDescriptorForServer checks that running out of file descriptors makes a server look full instead of
// down.
func TestNoDescriptorForServer(t *testing.T) {
	s := newTest(t, testConfig(t), newFakeCluster(testState()), Deps{})
	dial := func(failure error) error {
		_, err := s.limitDescriptors(func(context.Context, cluster.Backend, *pool.PrimaryTerm, *pool.Request) (*pool.BackendConn, error) {
			return nil, fmt.Errorf("connect: %w", failure)
		})(t.Context(), cluster.Backend{Name: "h1"}, nil, nil)
		return err
	}
	full := func(err error) bool {
		refused, ok := errors.AsType[*pgwire.ServerError](err)
		return ok && refused.Code == pgerrcode.TooManyConnections && refused.Backend == "h1" && !pool.MayRetry(err)
	}
	if err := dial(os.NewSyscallError("socket", syscall.EMFILE)); !full(err) {
		t.Errorf("no file descriptor is left: %v", err)
	}
	if err := dial(syscall.ECONNREFUSED); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("nobody listens: %v", err)
	}
	s.clients.Store(math.MaxInt32)
	if err := dial(syscall.ECONNREFUSED); !full(err) {
		t.Errorf("few are left: %v", err)
	}
}
