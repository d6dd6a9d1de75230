package agent

import (
	"context"
	"slices"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// checkUpdate returns an error if the server would not start with its new program. It opens no session, because the old
// program may be unable to load session_preload_libraries.
func (a *Agent) checkUpdate(ctx context.Context) error {
	if err := a.readiness.CheckStart(ctx, a.server.Conn, false); err != nil {
		return err
	}
	return a.server.CheckRestart(ctx)
}

// updateLimits implements update.Deps.Limits.
func (a *Agent) updateLimits(ctx context.Context, configured bool) (all []cluster.Limit, err error) {
	if configured {
		host, err := a.server.Startup()
		if err != nil {
			return nil, err
		}
		return a.restartLimits(ctx, a.server.Conn, slices.Concat(a.server.ConfigOption(), host.Options))
	}
	running, err := local.QueryLimits(ctx, a.server.Conn)
	if err != nil {
		return nil, err
	}
	for i, l := range datadir.StandbyLimits {
		all = append(all, cluster.Limit{Name: l.Name, Running: running[i]})
	}
	return all, nil
}
