package backend

import (
	"errors"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestCatalogServerOrder checks that a primary that is down cannot delay the catalog of a standby.
func TestCatalogServerOrder(t *testing.T) {
	for status, want := range map[cluster.Status]string{cluster.StatusUp: "pab", cluster.StatusDown: "abp"} {
		c, tried := withTLS(t, DefaultTLS()), ""
		c.deps.State = func() *cluster.State {
			return &cluster.State{Primary: "p", Backends: []cluster.Backend{
				{Name: "a", Role: cluster.RoleStandby, Status: cluster.StatusUp},
				{Name: "p", Role: cluster.RolePrimary, Status: status},
				{Name: "b", Role: cluster.RoleStandby, Status: cluster.StatusUp},
			}}
		}
		c.deps.Term = func(b cluster.Backend) (Term, error) {
			tried += b.Name
			return nil, errors.New("unavailable")
		}
		if _, _, err := c.Catalog(t.Context(), "app"); err == nil || tried != want {
			t.Errorf("with a primary that is %s, the order is %s, want %s: %v", status, tried, want, err)
		}
	}
}
