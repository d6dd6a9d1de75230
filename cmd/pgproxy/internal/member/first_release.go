package member

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// The first release accepted weak, hand-typed secrets, and sent the monitor password with md5 authentication
// to any server that requested it. A member that the first release set up keeps this behavior, with warnings,
// because an upgrade must not prevent it from starting or from reaching its servers. A marker file in
// data_dir identifies members that later releases set up.

// releaseFile is the marker file that releases after the first one write into a new data_dir.
const releaseFile = "release"

// fromFirstRelease reports whether dataDir was created by the first release.
func fromFirstRelease(dataDir string) bool {
	exists := func(name string) bool {
		_, err := os.Stat(filepath.Join(dataDir, name))
		return err == nil
	}
	return exists("raft.db") && !exists(releaseFile)
}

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
