package member

import (
	"context"
	"fmt"
	"slices"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/health"
	"github.com/pgproxy/pgproxy/proxy"
)

// needsPositions reports whether a server is unusable without WAL positions. That is the case in a cluster with
// agents, because they promote, rewind and rebuild servers by their positions and timelines.
func needsPositions(cfg *configs.Config) bool {
	return cfg.Agent != nil || slices.ContainsFunc(cfg.Backends, func(b proxy.BackendConfig) bool { return b.Agent != "" })
}

// probeWarnings runs a health check for pgproxy check --servers.
func probeWarnings(ctx context.Context, cfg *configs.Config, name string, conn health.ConnConfig) []string {
	switch why, err := health.TryProbe(ctx, conn, name, !needsPositions(cfg)); {
	case err != nil:
		return []string{fmt.Sprintf("%s: pgproxy cannot use the server, because its health check fails: %s", name, reasonOf(err))}
	case why != "":
		return []string{fmt.Sprintf("%s: reads are not balanced, because the server provides no WAL positions: %s", name, why)}
	}
	return nil
}
