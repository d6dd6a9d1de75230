package member

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/health"
	"github.com/pgproxy/pgproxy/internal/cleantext"
	"github.com/pgproxy/pgproxy/proxy"
)

// needsPositions reports whether a server is unusable without WAL positions. That is the case in a cluster with
// agents, because they promote, rewind and rebuild servers by their positions and timelines.
func needsPositions(cfg *configs.Config) bool {
	return cfg.Agent != nil || slices.ContainsFunc(cfg.Backends, func(b proxy.BackendConfig) bool { return b.Agent != "" })
}

// probeWarnings runs the health check's query for pgproxy check --servers.
func probeWarnings(ctx context.Context, cfg *configs.Config, name string, conn *pgconn.PgConn) []string {
	why, err := health.TryProbe(ctx, conn)
	refusal, refused := errors.AsType[*pgconn.PgError](err)
	if refused {
		why = cleantext.Message(refusal.Message)
	}
	switch {
	case why == "":
		return nil
	case refused || needsPositions(cfg):
		return []string{fmt.Sprintf("%s: pgproxy cannot use the server, because its health check fails: %s", name, why)}
	}
	return []string{fmt.Sprintf("%s: reads are not balanced, because the server provides no WAL positions: %s", name, why)}
}
