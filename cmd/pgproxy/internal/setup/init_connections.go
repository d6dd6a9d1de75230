package setup

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
)

// connectionShare returns the number of connection slots that three busy members use on the primary. Each has a health
// check, three lookups, a short connection, and a listener in up to 16 databases. The agent has one more.
func connectionShare(databases int) int { return 3*(5+min(databases, 16)) + 1 }

// hasStandbysQuery finds the standbys that stream or have a slot.
const hasStandbysQuery = `SELECT to_json(EXISTS (SELECT FROM pg_replication_slots WHERE slot_type = 'physical') OR EXISTS (
  SELECT FROM pg_stat_replication r WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = r.pid)))`

// whyKeepMaxConnections returns the reason why init must not raise max_connections, or "".
//
// The share is added only once. After an interrupted run, either the configured value differs from the running one, or
// the server has restarted and needs no further restart.
func whyKeepMaxConnections(found serverState, configured string, hasStandbys bool) string {
	switch {
	case configured != found.Settings["max_connections"]:
		return "a change to " + configured + " already waits for a restart"
	case slices.Contains(found.Fixed, "max_connections"):
		return "the server's command line sets it"
	case hasStandbys:
		return "the server's standbys need the higher value first"
	case !needsRestart(found):
		return "that would need a restart"
	}
	return ""
}

// needsRestart reports whether init has to restart the server.
func needsRestart(found serverState) bool {
	return slices.ContainsFunc(requirements(found), func(r readiness.Setting) bool { return r.Restart && !r.IsAmple(found.Settings[r.Name]) })
}

// addConnectionShare states pgproxy's share of max_connections in the plan, and adds it to the setting if possible. The
// plan must end with the result of settingSteps.
func addConnectionShare(ctx context.Context, plan *dialog.Plan, s *host.Server, found serverState) error {
	configured, err := s.Setting(ctx, "max_connections")
	if err != nil {
		return fmt.Errorf("read PostgreSQL's configuration: %w", err)
	}
	var hasStandbys bool
	if err := s.Query(ctx, "postgres", hasStandbysQuery, &hasStandbys); err != nil {
		return fmt.Errorf("look for standbys: %w", err)
	}
	running, _ := strconv.Atoi(found.Settings["max_connections"]) // PostgreSQL has validated the value.
	share := connectionShare(len(found.Databases))
	plan.Heading += fmt.Sprintf("\nWith three hosts, pgproxy itself uses up to about %d of the server's max_connections (%d).", share, running)
	if why := whyKeepMaxConnections(found, configured, hasStandbys); why != "" {
		plan.Heading += "\nThe command does not raise that setting, because " + why + "."
		return nil
	}
	plan.Steps = slices.Insert(plan.Steps, len(plan.Steps)-1, dialog.Step{ // The last step is the restart.
		Title:   "Add pgproxy's share to max_connections with ALTER SYSTEM",
		Details: []string{fmt.Sprintf("max_connections = '%d' (now '%d')", running+share, running)},
		Do: func(ctx context.Context) error {
			_, err := s.SQL(ctx, "postgres", fmt.Sprintf("ALTER SYSTEM SET max_connections = %d;", running+share))
			return err
		},
	})
	return nil
}
