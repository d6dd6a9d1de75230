package agent

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
)

// SavedConfiguration returns the directory below pgproxy's data_dir in which the agent keeps the configuration
// files of the data directory. A rebuild installs them in place of the source server's. A new host may fill the
// directory before its first rebuild.
func SavedConfiguration(dataDir string) string {
	return files{dir: filepath.Join(dataDir, "agent")}.configurationCopy()
}

// SlotName returns the name of the replication slot that the other servers keep for a backend.
func SlotName(backend string) string { return plan.SlotName(backend) }

// CheckFounder returns an error if a data directory may belong to a cluster with other members. listed names the
// backends that have no member of their own, and the directory's backend. The server need not run.
func CheckFounder(dataDirectory string, listed []string) error {
	entries, err := os.ReadDir(filepath.Join(dataDirectory, "pg_replslot")) // PostgreSQL cannot start without it
	for _, e := range entries {
		if !plan.IsExternalSlot(e.Name()) && !slices.ContainsFunc(listed, func(b string) bool { return SlotName(b) == e.Name() }) {
			return fmt.Errorf("this host's server has the replication slot %s for another member", e.Name())
		}
	}
	if len(listed) > 1 { // another listed server may be the primary
		return nil
	}
	if err != nil {
		return fmt.Errorf("this host has no server: %w", err)
	}
	if _, err := os.Stat(filepath.Join(dataDirectory, "standby.signal")); err == nil {
		return errors.New("this host's server is a standby")
	}
	return nil
}
