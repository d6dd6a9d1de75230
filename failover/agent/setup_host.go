package agent

import (
	"os"
	"path/filepath"
	"slices"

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

// ForeignSlots returns pgproxy's replication slots in a data directory that belong to none of the given backends.
// The server need not run.
func ForeignSlots(dataDirectory string, backends []string) (slots []string) {
	entries, _ := os.ReadDir(filepath.Join(dataDirectory, "pg_replslot")) // PostgreSQL cannot start without it
	for _, e := range entries {
		if !plan.IsExternalSlot(e.Name()) && !slices.ContainsFunc(backends, func(b string) bool { return SlotName(b) == e.Name() }) {
			slots = append(slots, e.Name())
		}
	}
	return slots
}
