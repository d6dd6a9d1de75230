package watchdog

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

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
