package agent

import (
	"path/filepath"

	"github.com/pgproxy/pgproxy/failover/internal/plan"
)

// SavedConfiguration returns the directory below pgproxy's data_dir in which the agent keeps the configuration
// files of the data directory. A rebuild installs them in place of the source server's. A new host may fill the
// directory before its first rebuild.
func SavedConfiguration(dataDir string) string {
	return files{dir: filepath.Join(dataDir, "agent")}.configurationCopy()
}

// SlotName returns the name of the replication slot that the other servers keep for a backend.
func SlotName(backend string) string { return plan.SlotName(backend) }
