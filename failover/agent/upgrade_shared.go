package agent

import (
	"fmt"
	"reflect"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

// convertShared returns the shared configuration that the new version needs on this host, or nil if it needs no change.
func convertShared(state *cluster.State, p *pgupgrade.Plan) *cluster.Shared {
	return state.Shared.WithSettings(p.ConvertSettings(state.Shared.Settings()))
}

// checkShared returns an error unless the upgrade in progress would commit the shared configuration that this host needs.
func checkShared(state *cluster.State, p *pgupgrade.Plan) error {
	if !reflect.DeepEqual(convertShared(state, p), state.Upgrade.Shared) {
		return fmt.Errorf("the shared settings or the preparation have changed since the rehearsal; run pgproxy upgrade %d again", p.To)
	}
	return nil
}
