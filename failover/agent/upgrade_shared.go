package agent

import (
	"fmt"
	"reflect"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

// convertShared returns the shared configuration that the new version needs on this host, or nil if it needs no change.
func convertShared(state *cluster.State, p *pgupgrade.Plan) (*cluster.Shared, error) {
	next := state.Shared.WithSettings(p.ConvertSettings(state.Shared.Settings()))
	if next != nil && state.Format < cluster.Release120 {
		return nil, fmt.Errorf("the upgrade changes the shared %s, which needs release 1.2.0 or later on all members; see pgproxy watchdog", strings.Join(next.Changed, " and "))
	}
	return next, nil
}

// checkShared returns an error unless the upgrade in progress would commit the shared configuration that this host needs.
func checkShared(state *cluster.State, p *pgupgrade.Plan) error {
	next, err := convertShared(state, p)
	if err == nil && !reflect.DeepEqual(next, state.Upgrade.Shared) {
		return fmt.Errorf("the shared settings or the preparation have changed since the rehearsal; run pgproxy upgrade %d again", p.To)
	}
	return err
}
