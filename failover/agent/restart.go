package agent

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

const (
	// restartDrainTimeout is how long the requested restart of a standby waits for its running transactions.
	restartDrainTimeout = 30 * time.Second
	// restartDrainInterval is the time between two checks for running transactions.
	restartDrainInterval = 500 * time.Millisecond
	// restartHandoverTimeout is how long that restart waits for another synchronous standby to take over. In
	// strict mode there may be none.
	restartHandoverTimeout = 5 * time.Second
)

// busySessionsQuery reports whether a client is running a statement or a transaction.
const busySessionsQuery = `SELECT EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'client backend' AND state <> 'idle' AND pid <> pg_backend_pid())`

// drainStandby waits until this standby can be restarted without affecting clients. The cluster state has
// already taken the standby out of service. drainStandby fails if the restart is no longer wanted.
func (a *Agent) drainStandby(ctx context.Context, t *task) error {
	t.progress.set(0, "waiting for the running transactions")
	for began := time.Now(); ; {
		// The first wait gives all members the time to stop sending reads.
		if !sleep.For(ctx, restartDrainInterval) {
			return ctx.Err()
		}
		state := a.deps.State()
		if !state.Restarting(a.deps.Backend) {
			return errStateChanged
		}
		g := state.Guarantee
		if g != nil && len(g.Standbys) > 0 && (g.By(a.deps.Backend) != nil || !g.InForce) && time.Since(began) < restartHandoverTimeout {
			continue
		}
		row, err := query.Row(ctx, a.server.Conn, busySessionsQuery)
		if err != nil || row[0] == "f" || time.Since(began) >= restartDrainTimeout {
			return err
		}
	}
}

// pendingQuery returns the settings that a restart would change, except those from the command line. Reading
// pg_file_settings compares the files with the running server, so it needs no reload. That view has no name
// for a setting that was removed from the files.
const pendingQuery = `WITH files AS MATERIALIZED (SELECT lower(name) AS name, error FROM pg_file_settings)
	SELECT s.name FROM pg_settings s WHERE context = 'postmaster' AND source <> 'command line' AND s.name NOT LIKE 'recovery\_target%' AND
	(lower(s.name) IN (SELECT name FROM files WHERE error IS NOT NULL) OR
	source = 'configuration file' AND NOT EXISTS (SELECT FROM files WHERE files.name = lower(s.name)))`

// CheckRestart describes what a restart would change on the running server. It returns an error if the
// configuration files would keep the server from starting. It changes nothing.
func (a *Agent) CheckRestart(ctx context.Context) (cluster.RestartCheck, error) {
	return a.describeRestart(ctx, true)
}

// DescribeRestart is like CheckRestart, but accepts files with which the server may not start.
func (a *Agent) DescribeRestart(ctx context.Context) (cluster.RestartCheck, error) {
	return a.describeRestart(ctx, false)
}

func (a *Agent) describeRestart(ctx context.Context, mustStart bool) (check cluster.RestartCheck, err error) {
	host, err := a.server.Startup()
	if err != nil {
		return check, err
	}
	options := slices.Concat(a.server.ConfigOption(), host.Options)
	// Use a separate connection, because reading pg_file_settings sets pending_restart in the session.
	conn, err := a.server.Connect(ctx)
	if err != nil {
		return check, err
	}
	defer query.Close(conn)
	if mustStart {
		if err := a.readiness.CheckStart(ctx, conn, true); err != nil {
			return check, err
		}
	}
	if check.Limits, err = a.restartLimits(ctx, conn, options); err != nil {
		return check, err
	}
	if check.Pending, err = pendingSettings(ctx, conn, check.Limits); err != nil {
		return check, err
	}
	if check.Files, err = a.restartFiles(ctx, conn); err != nil {
		return check, err
	}
	row, err := query.Row(ctx, conn, local.StartTimeQuery)
	if err != nil {
		return check, err
	}
	check.Started, check.Overrides, check.Rejected = row[0], a.cfg.StartCommand == "", a.shared.Report().Rejected
	return check, nil
}

// restartLimits returns the values of datadir.StandbyLimits now and after a restart.
func (a *Agent) restartLimits(ctx context.Context, conn query.Conn, options []string) ([]cluster.Limit, error) {
	running, err := local.QueryLimits(ctx, conn)
	if err != nil {
		return nil, err
	}
	c, err := a.server.ReadControl(ctx)
	if err != nil {
		return nil, err
	}
	all := make([]cluster.Limit, len(datadir.StandbyLimits))
	for i, l := range datadir.StandbyLimits {
		value, err := a.server.ConfiguredValue(ctx, options, l.Name)
		if err != nil {
			return nil, err
		}
		configured, err := strconv.ParseUint(value, 10, 31)
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", l.Name, err)
		}
		all[i] = cluster.Limit{Name: l.Name, Running: running[i], Configured: configured, Replayed: c.Limits[i]}
	}
	return all, nil
}

// pendingSettings returns the sorted names of the settings that a restart would change. They include the limits
// that the agent has raised on the command line.
func pendingSettings(ctx context.Context, conn query.Conn, limits []cluster.Limit) (names []string, err error) {
	rows, err := query.Rows(ctx, conn, query.Quietly+pendingQuery)
	if err != nil {
		return nil, err
	}
	for _, row := range rows {
		names = append(names, row[0])
	}
	for _, l := range limits {
		if l.Running != l.Configured {
			names = append(names, l.Name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// restartFilesQuery returns the name, the value in the files, and the type of each setting that needs a restart.
const restartFilesQuery = query.Quietly + `SELECT DISTINCT ON (s.name) s.name, f.setting, vartype FROM pg_file_settings f
	JOIN pg_settings s ON lower(s.name) = lower(f.name) WHERE context = 'postmaster' ORDER BY s.name, seqno DESC`

// restartFiles returns the value of cluster.RestartCheck.Files.
func (a *Agent) restartFiles(ctx context.Context, conn query.Conn) (cluster.Values, error) {
	rows, err := query.Rows(ctx, conn, restartFilesQuery)
	all := make(cluster.Values)
	for _, row := range rows {
		if isCompared(row[0]) {
			all[row[0]] = a.comparedValue(row[0], row[1], row[2] == "string")
		}
	}
	return all, err
}
