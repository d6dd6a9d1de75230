package agent

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/libpq"
)

// standbyName returns the application_name with which this server streams. Under a Guarantee that is a unique name. Otherwise it
// is the backend's name, or the name that the server had without pgproxy if the operator's synchronous_standby_names lists that.
func (a *Agent) standbyName() string {
	if a.deps.State == nil { // pgproxy check has no cluster state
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

// isOwnName reports whether a name in synchronous_standby_names is that of this server.
func (a *Agent) isOwnName(name string) bool {
	return strings.EqualFold(name, a.standbyName()) || strings.EqualFold(name, a.deps.Backend)
}

// noteOwnName notes the name that this server has as a standby when pgproxy gives it none: by its walreceiver, its
// primary_conninfo or its cluster_name.
func (a *Agent) recordOriginalName(receiver, conninfo, clusterName string) {
	if name := cmp.Or(libpq.ReceiverName(receiver), libpq.ApplicationName(conninfo), clusterName); name != "" && name != a.deps.Backend && !cluster.IsUniqueName(name, a.deps.Backend) {
		a.originalName.Store(&name)
	}
}

// keepNameOf has this server stream by the name that a list of synchronous standbys has. A name that is in it, and any
// name where it has none of this server, stays as it is.
func (a *Agent) matchSyncList(list string) error {
	names, err := cluster.ParseSyncNames(list)
	if err != nil || a.deps.State().Guarantee != nil { // which names backends
		return nil // PostgreSQL took it; it is a form that is not known here
	}
	now := a.standbyName()
	for _, name := range []string{now, a.deps.Backend, *a.originalName.Load()} {
		if !slices.ContainsFunc(names.Names, func(n string) bool { return n == "*" || strings.EqualFold(n, name) }) {
			continue
		}
		if name == now {
			return nil
		}
		if err := writeFile(a.files.syncListNameFile(), []byte(name)); err != nil {
			return fmt.Errorf("keep the name of a synchronous standby: %w", err)
		}
		a.log.Info("synchronous_standby_names has this standby by another name", "application_name", name, "before", now)
		a.syncListName.Store(&name)
		return nil
	}
	return nil
}

// readNames reads what the agent of before has noted.
func (a *Agent) readNames(known *layout) error {
	a.originalName.Store(&known.StandbyName)
	kept, err := os.ReadFile(a.files.syncListNameFile())
	if err != nil && !os.IsNotExist(err) {
		return fmt.Errorf("read the name of a synchronous standby: %w", err)
	}
	a.syncListName.Store(new(string(kept)))
	return nil
}
