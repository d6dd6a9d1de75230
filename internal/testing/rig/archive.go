package rig

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// ArchiveState selects how archive_command behaves on one host.
type ArchiveState string

// The possible behaviors of archive_command.
const (
	ArchiveWorks ArchiveState = "works"
	ArchiveLags  ArchiveState = "lags" // archiving each file takes two seconds
	ArchiveFails ArchiveState = "fails"
)

// archiveScript is the archive_command of all servers. As the PostgreSQL manual requires, it succeeds if an
// identical file is already archived, and never overwrites a different one. It runs in the data directory, so
// it reads the calling host's state file. It sets the modification time of an archived file to the time at
// which the command started.
const archiveScript = `#!/bin/sh
dir=$(dirname "$0")
state=$(cat ../archive-state 2>/dev/null)
target=$dir/archive/$2
copy=$dir/archive/.$2.$$
store() {
	[ "$state" != fails ] && touch "$copy.began" && cp --sparse=always "$1" "$copy" && touch -r "$copy.began" "$copy" || return
	[ "$state" != lags ] || sleep 2
	ln "$copy" "$target" 2>/dev/null || cmp "$copy" "$target"
}
store "$1"
status=$?
rm -f "$copy" "$copy.began"
echo "$(date -u +%T.%3N) $PWD $1: ${state:-works}, exit status $status" >>"$dir/archive.log"
exit $status
`

// ArchiveDir returns the directory of the WAL archive that all servers share if Options.Archive is set.
func (c *Cluster) ArchiveDir() string { return filepath.Join(c.o.Dir, "archive") }

// ArchiveLog returns the path of a log file with one line for each run of archive_command.
func (c *Cluster) ArchiveLog() string { return filepath.Join(c.o.Dir, "archive.log") }

func (c *Cluster) archiveProgram() string { return filepath.Join(c.o.Dir, "archive.sh") }

// archiveCommand returns the value of archive_command. It passes the script to sh, because executing a newly
// written file can fail with ETXTBSY.
func (c *Cluster) archiveCommand() string { return "sh " + c.archiveProgram() + " %p %f" }

func (c *Cluster) makeArchive() error {
	return errors.Join(c.bin.Mkdir(c.ArchiveDir()), c.bin.WriteFile(c.ArchiveLog(), ""), c.bin.WriteFile(c.archiveProgram(), archiveScript))
}

// SetArchive sets how archive_command behaves on this host, starting with its next run.
func (h *Host) SetArchive(state ArchiveState) error {
	if err := os.WriteFile(filepath.Join(filepath.Dir(h.DataDir), "archive-state"), []byte(state), 0o644); err != nil {
		return fmt.Errorf("set the state of the archive for %s: %w", h.Name, err)
	}
	return nil
}
