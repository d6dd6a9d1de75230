package member

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// releaseFile is a marker in data_dir that this release writes but never reads. Release 1.5.0 takes a data_dir
// with a Raft log and without the marker for one of 0.1.0, and then accepts weak secrets and admits superusers from
// any host. The marker keeps a member that returns to 1.5.0 from getting those defaults.
const releaseFile = "release"

// writeReleaseFile creates releaseFile if dataDir has no Raft log yet. It must be called before anything else
// is written to dataDir.
func writeReleaseFile(dataDir, version string) error {
	if _, err := os.Stat(filepath.Join(dataDir, "raft.db")); !errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := os.MkdirAll(dataDir, 0o700); err != nil {
		return fmt.Errorf("create data_dir: %w", err)
	}
	if err := os.WriteFile(filepath.Join(dataDir, releaseFile), []byte(version+"\n"), 0o600); err != nil {
		return fmt.Errorf("write the release file in data_dir: %w", err)
	}
	return nil
}
