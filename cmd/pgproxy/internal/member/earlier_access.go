package member

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
)

// Releases before 1.6.0 admit clients and readers of the status port from every address. An upgrade keeps that in three steps:
//  1. A member whose data_dir is from such a release, or that meets such a member, treats each of cluster.AccessKeys that its
//     file lacks as cluster.Everywhere.
//  2. At level Release160, no member can be unable to read those keys. The members put them into the shared configuration, and only
//     then publish their networks. State.Networks therefore shows that this is done, even after an operator has removed the keys.
//  3. Each member ends step 1 once it has applied that shared configuration.

// networksFile is a marker in data_dir. It exists if step 1 is over, or if the directory is not from an earlier release.
const networksFile = "own_networks"

// hasEarlierAccess reports whether a starting member begins with step 1. It must be called before the Raft log is created.
func hasEarlierAccess(dataDir string) (bool, error) {
	if _, err := os.Stat(filepath.Join(dataDir, "raft.db")); errors.Is(err, fs.ErrNotExist) {
		return false, markOwnNetworks(dataDir)
	}
	return FromEarlierRelease(dataDir), nil
}

// FromEarlierRelease reports whether step 1 is not over for a data_dir that has been used.
func FromEarlierRelease(dataDir string) bool {
	_, err := os.Stat(filepath.Join(dataDir, networksFile))
	return errors.Is(err, fs.ErrNotExist)
}

func markOwnNetworks(dataDir string) error {
	if err := atomicfile.Write(filepath.Join(dataDir, networksFile), nil, 0o600); err != nil {
		return fmt.Errorf("write a marker in data_dir: %w", err)
	}
	return nil
}

// openKeys returns the keys that step 1 treats as cluster.Everywhere, as far as they have an effect on this member.
func (m *member) openKeys() (keys []string) {
	if !m.earlierAccess.Load() {
		return nil
	}
	cfg := m.running()
	inherits := func(c configs.ClusterConfig) bool { return c.Auth.BuiltIn() && !c.Auth.NetworksOfEntry }
	if !cfg.Witness() && cfg.Auth.Networks == "" && (cfg.Auth.BuiltIn() || slices.ContainsFunc(cfg.Clusters, inherits)) {
		keys = append(keys, cluster.ClientNetworks)
	}
	if cfg.Metrics.Listen != "" && cfg.Metrics.Networks == "" {
		keys = append(keys, cluster.StatusNetworks)
	}
	return keys
}

// keepEarlierAccess takes the step that is due. It reports whether this member may publish its networks.
func (m *member) keepEarlierAccess(ctx context.Context, state *cluster.State) (recorded bool, err error) {
	applied := m.shared == nil || m.shared.current().err == nil && sameShared(m.shared.current().doc, m.sharedDocument())
	if len(state.Networks) > 0 {
		if applied && m.earlierAccess.CompareAndSwap(true, false) {
			err = markOwnNetworks(m.cfg.DataDir) // Without it, the next start repeats steps 1 and 3.
		}
		return true, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	reports, err := m.main.watchdog.AllReports(ctx)
	if err != nil {
		return false, nil // The member reports a missing leader elsewhere.
	}
	var keys []string
	for _, r := range reports {
		keys = append(keys, r.OpenKeys...)
		earlier := r.Format != 0 && r.Format < cluster.Release160 || len(r.OpenKeys) > 0
		if earlier && !m.earlierAccess.Swap(true) {
			_ = os.Remove(filepath.Join(m.cfg.DataDir, networksFile)) // After a restart, the member would meet the other one again.
		}
	}
	// After a reset of the cluster state, the members' copy of the shared configuration must return first.
	if state.Format < cluster.Release160 || m.sharedDocument().Replaces(state.Shared) {
		return false, nil
	}
	next := withOpenKeys(state.Shared, append(keys, m.openKeys()...))
	if next == nil {
		return true, nil
	}
	err = m.main.propose(ctx, cluster.Command{Kind: cluster.KindShare, Shared: next, Reason: "the upgrade of pgproxy keeps the access of the earlier release"})
	if revision, _ := m.main.watchdog.State().Shared.Current(); revision >= next.Revision {
		err = nil // Another member may have been faster. The next call continues.
	}
	return false, err
}

// withOpenKeys returns the next revision of doc, in which each of the keys that it lacks is cluster.Everywhere. It returns nil
// if doc has them all.
func withOpenKeys(doc *cluster.Shared, keys []string) *cluster.Shared {
	revision, before := doc.Current()
	values := make(map[string]string)
	for _, key := range keys {
		values[key] = cluster.Everywhere
	}
	if maps.Copy(values, before); len(values) == len(before) {
		return nil
	}
	return &cluster.Shared{Revision: revision + 1, Values: values, Changed: cluster.ChangedKeys(before, values)}
}

// checkAccessKeys returns an error if doc has a key with which a member of an earlier release would admit no client. That
// member cannot object itself while it is down.
func (m *member) checkAccessKeys(doc *cluster.Shared) error {
	_, values := doc.Current()
	for _, key := range slices.Concat(cluster.AccessKeys, []string{"listen.tls.names", "metrics.by_user"}) {
		if _, set := values[key]; set && m.earlierAccess.Load() && m.main.watchdog.State().Format < cluster.Release160 {
			return fmt.Errorf("%s can be shared only after all members have run 1.6.0 together; until then, set it in the file of each upgraded host", key)
		}
	}
	return nil
}
