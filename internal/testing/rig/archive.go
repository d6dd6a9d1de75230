package rig

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// ArchiveState is how the WAL archive treats the files of one host.
type ArchiveState string

// The states of the archive.
const (
	ArchiveWorks ArchiveState = "works"
	ArchiveLags  ArchiveState = "lags" // each file takes two seconds
	ArchiveFails ArchiveState = "fails"
)

// archiveScript is the archive_command of all servers. As PostgreSQL's manual demands, it succeeds if the archive has the same
// file already, and never replaces another one. It runs in the data directory, so the state file is that of the calling host.
// The modification time of an archived file is the time when its command began.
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

// ArchiveDir returns the WAL archive that all servers share with Options.Archive.
func (c *Cluster) ArchiveDir() string { return filepath.Join(c.o.Dir, "archive") }

// ArchiveLog returns the file that has a line for each run of archive_command.
func (c *Cluster) ArchiveLog() string { return filepath.Join(c.o.Dir, "archive.log") }

func (c *Cluster) archiveProgram() string { return filepath.Join(c.o.Dir, "archive.sh") }

// archiveCommand has the shell read the script: executing a file that was just written can fail with ETXTBSY.
func (c *Cluster) archiveCommand() string { return "sh " + c.archiveProgram() + " %p %f" }

func (c *Cluster) makeArchive() error {
	return errors.Join(c.bin.Mkdir(c.ArchiveDir()), c.bin.WriteFile(c.ArchiveLog(), ""), c.bin.WriteFile(c.archiveProgram(), archiveScript))
}

// SetArchive changes how the archive treats the files of the host, from the next run of archive_command on.
func (h *Host) SetArchive(state ArchiveState) error {
	if err := os.WriteFile(filepath.Join(filepath.Dir(h.DataDir), "archive-state"), []byte(state), 0o644); err != nil {
		return fmt.Errorf("set the state of the archive for %s: %w", h.Name, err)
	}
	return nil
}
