package proxy

import (
	"context"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// TestAccessAwaitsUpgradedPrimary checks that the lookup of a role's privileges, which the built-in HBA rules need,
// outlasts the moment in which the primary of an upgrade is not usable yet. Without an upgrade, it fails at once.
func TestAccessAwaitsUpgradedPrimary(t *testing.T) {
	l := newShared(t, nil)
	firstLookupFails := func() *auth.Access {
		lookups := 0
		l.cluster.Accounts = func(ctx context.Context, name auth.AccountName) *auth.Access {
			if lookups++; lookups == 1 {
				return nil
			}
			return l.cluster.Connector.Access(ctx, name)
		}
		return l.access(t.Context(), auth.AccountName{User: pgtest.AppUser, Database: pgtest.AppDatabase})
	}
	if got := firstLookupFails(); got != nil {
		t.Errorf("without an upgrade, the result is %+v, want none", got)
	}
	l.change(func(s *cluster.State) {
		s.Upgrade = &cluster.Upgrade{ID: 7, Committed: true}
		s.Backends = append(s.Backends, cluster.Backend{Name: "h2", Status: cluster.StatusQuarantined, Rebuild: true})
	})
	if got := firstLookupFails(); got == nil || !got.Admits() {
		t.Errorf("after an upgrade, the result is %+v, want one that admits the client", got)
	}
}
