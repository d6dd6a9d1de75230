package agent

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
)

// standbyName returns the application_name with which this server streams. If pgproxy manages synchronous
// replication, the name comes from the cluster state. Otherwise it is the backend name, unless the operator's
// synchronous_standby_names lists the server under the name that it used before pgproxy managed it.
func (a *Agent) standbyName() string {
	if a.deps.State == nil { // pgproxy check runs without a cluster state
		return a.deps.Backend
	}
	if g := a.deps.State().Guarantee; g != nil {
		return g.StandbyName(a.deps.Backend)
	}
	if kept := a.syncListName.Load(); kept != nil && *kept != "" {
		return *kept
	}
	return a.deps.Backend
}

// isOwnName reports whether a name in synchronous_standby_names refers to this server.
func (a *Agent) isOwnName(name string) bool {
	return strings.EqualFold(name, a.standbyName()) || strings.EqualFold(name, a.deps.Backend)
}

// recordOriginalName remembers the application_name that this server used as a standby before pgproxy managed
// it. It takes the name from the WAL receiver's connection string, from primary_conninfo or from
// cluster_name, in that order. It ignores names that pgproxy has assigned.
func (a *Agent) recordOriginalName(receiver, conninfo, clusterName string) {
	if name := cmp.Or(libpq.ReceiverName(receiver), libpq.ApplicationName(conninfo), clusterName); name != "" && name != a.deps.Backend && !cluster.IsUniqueName(name, a.deps.Backend) {
		a.originalName.Store(&name)
	}
}

// matchSyncList chooses the application_name of this standby so that it matches list, the primary's
// synchronous_standby_names. It keeps the current name if the list contains that name, or contains none of
// this server's names.
func (a *Agent) matchSyncList(list string) error {
	names, err := cluster.ParseSyncNames(list)
	// If pgproxy manages synchronous replication, it assigns the application names, so there is nothing to
	// match.
	if err != nil || a.deps.State().Guarantee != nil {
		// A parse error is ignored: PostgreSQL has accepted the list, so it uses a syntax that pgproxy does
		// not know.
		return nil
	}
	now := a.standbyName()
	for _, name := range []string{now, a.deps.Backend, *a.originalName.Load()} {
		if !slices.ContainsFunc(names.Names, func(n string) bool { return n == "*" || strings.EqualFold(n, name) }) {
			continue
		}
		if name == now {
			return nil
		}
		if err := disk.Write(a.files.syncListNameFile(), []byte(name)); err != nil {
			return fmt.Errorf("save the standby's application_name: %w", err)
		}
		a.log.Info("changing application_name to the name that synchronous_standby_names lists for this standby", "application_name", name, "before", now)
		a.syncListName.Store(&name)
		return nil
	}
	return nil
}

// readNames loads the application names that a previous agent process has saved.
func (a *Agent) readNames(known *local.Layout) error {
	a.originalName.Store(&known.StandbyName)
	kept, err := os.ReadFile(a.files.syncListNameFile())
	if err != nil && !os.IsNotExist(err) {
		return fmt.Errorf("read the standby's saved application_name: %w", err)
	}
	a.syncListName.Store(new(string(kept)))
	return nil
}
