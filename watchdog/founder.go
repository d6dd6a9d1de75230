package watchdog

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// PermissionFile in data_dir permits the member to create a cluster of its own, once.
const PermissionFile = "create-cluster"

// PermitNewCluster lets the member that uses dataDir create a cluster in which it is the only member, even if
// watchdog.bootstrap is false. The permission ends as soon as the member belongs to a cluster, so the call has no
// effect on a member that already does. The directory must exist, and the member must be able to write to it.
func PermitNewCluster(dataDir string) error {
	const text = "pgproxy creates a new cluster at its next start, and then deletes this file.\n"
	if err := os.WriteFile(filepath.Join(dataDir, PermissionFile), []byte(text), 0o600); err != nil {
		return fmt.Errorf("write data_dir: %w", err)
	}
	return nil
}

// usePermission creates a cluster if PermitNewCluster has allowed that and the member has never been in one. It
// then withdraws the permission.
func (w *Watchdog) usePermission(n *node) error {
	path := filepath.Join(w.deps.DataDir, PermissionFile)
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if n.empty() {
		w.log.Info("watchdog: creating a new cluster", "members", 1)
		if err := n.bootstrap(raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(n.id), Address: w.ownAddress(n)}}}); err != nil {
			return err
		}
	}
	if err := os.Remove(path); err != nil {
		return fmt.Errorf("write data_dir: %w", err)
	}
	return nil
}

// callerWait is how long a member listens for the members of an existing cluster before it founds one alone. They
// call it at least every identityInterval plus discoverTimeout.
const callerWait = identityInterval + discoverTimeout + discoverInterval

// mayFoundAlone returns an error if this member has an agent and its file lists no other member, although its host may
// have been part of a larger cluster. That cluster may still run, with another primary. callers are the members that
// have contacted this one during the time waited.
func (w *Watchdog) mayFoundAlone(callers map[string]memberInfo, waited time.Duration) error {
	if len(w.config().Members) > 1 || w.deps.CheckFounder == nil {
		return nil
	}
	if err := w.deps.CheckFounder(); err != nil {
		return fmt.Errorf("%w; if no cluster exists, run pgproxy watchdog create on the primary's host", err)
	}
	for _, name := range slices.Sorted(maps.Keys(callers)) {
		if !callers[name].Empty {
			return fmt.Errorf("%s belongs to a cluster that has no leader", name)
		}
	}
	if waited < callerWait {
		return errors.New("an existing cluster may still contact this member")
	}
	return nil
}

// Create founds a cluster after all members have lost their cluster state. It adds the named members, which must
// be running, and the running members of the file. named maps their names to their addresses. The caller must
// have made sure that no member of the former cluster still runs with its state.
//
// A member that already belongs to a cluster only adds the missing members, so an interrupted call can be repeated.
func (w *Watchdog) Create(ctx context.Context, named map[string]string) error {
	n := w.node.Load()
	switch {
	case w.cfg.standalone():
		return errors.New("this member is standalone: its configuration has no watchdog section")
	case n == nil:
		return errors.New("this member is still starting")
	}
	contacts := w.contacts()
	for name, address := range named {
		if err := checkMember(name, address); err != nil {
			return err
		}
		contacts[name] = address
	}
	delete(contacts, w.deps.Name)
	running := w.greet(ctx, contacts, helloRequest{})
	for _, name := range slices.Sorted(maps.Keys(contacts)) {
		switch h, responds := running[name]; {
		case !responds && named[name] != "":
			return fmt.Errorf("%s does not respond at %s; start pgproxy there", name, contacts[name])
		case responds && !h.Empty && h.Cluster != n.clusterID() && n.server(h.ID) == nil:
			return fmt.Errorf("%s still has a cluster state; stop pgproxy there, move its data_dir aside and start it again", name)
		}
	}
	if n.empty() && !w.formsByItself(running) {
		if err := PermitNewCluster(w.deps.DataDir); err != nil {
			return err
		}
	}
	select {
	case <-w.Ready():
	case <-time.After(catchUpTimeout):
	case <-ctx.Done():
		return ctx.Err()
	}
	if !w.quorum() {
		return fmt.Errorf("%s belongs to a cluster that has no majority; start its other members, or see pgproxy takeover --help", w.deps.Name)
	}
	for _, name := range slices.Sorted(maps.Keys(running)) {
		if n.server(running[name].ID) != nil {
			continue
		}
		if err := w.Add(ctx, name, contacts[name], false); err != nil {
			return fmt.Errorf("the cluster exists, but is incomplete: %w", err)
		}
	}
	return nil
}

// formsByItself reports whether joinCluster is about to create a cluster of several members from their files.
func (w *Watchdog) formsByItself(running map[string]memberInfo) bool {
	cfg := w.config()
	return cfg.Bootstrap && len(cfg.Members) > 1 &&
		!slices.ContainsFunc(cfg.Members, func(m Member) bool { return m.Name != w.deps.Name && running[m.Name].Members != cfg.memberList() })
}
