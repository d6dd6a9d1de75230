package agent

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
)

// files gives access to the agent's state files in data_dir/agent.
type files struct {
	dir string
}

// marker records that a rewind or an in-place rebuild has begun, so the data directory may be unusable. The
// marker is stored both in the agent's directory and in the data directory, if that exists. The second copy
// alone is not enough, because pg_rewind removes files that its source does not have.
type marker struct {
	InPlace bool `json:"in_place"`
}

const markerInData = "pgproxy.rewind"

// replayRecord is the agent's file that holds Files.Replay.
const replayRecord = "replay.json"

// path returns the path of one of the agent's files. Without a directory, as in Missing, it returns "", which names no file.
func (f files) path(name string) string {
	if f.dir == "" {
		return ""
	}
	return filepath.Join(f.dir, name)
}

func (f files) passfile() string { return f.path("pgpass") }

func (f files) syncListNameFile() string { return f.path("application_name") }

func (f files) configurationCopy() string { return f.path("configuration") }

// prepare creates the agent's directory and the password file that the server and PostgreSQL's tools read.
func (f files) prepare(user, password string) error {
	if err := os.MkdirAll(f.dir, 0o700); err != nil {
		return fmt.Errorf("create the agent's directory: %w", err)
	}
	if password == "" {
		return disk.Remove(f.passfile())
	}
	return disk.Write(f.passfile(), []byte(passfileLine(user, password)))
}

func passfileLine(user, password string) string {
	escape := strings.NewReplacer(`\`, `\\`, `:`, `\:`)
	return fmt.Sprintf("*:*:*:%s:%s\n", escape.Replace(user), escape.Replace(password))
}

// read returns what the agent has recorded on disk about rewinds, rebuilds and fencing. Next needs that to
// choose a step.
func (f files) read(dataDir string) (plan.Files, error) {
	var out plan.Files
	m, err := disk.ReadJSON[marker](f.path("marker.json"))
	if err != nil {
		return plan.Files{}, err
	}
	if m != nil {
		out.InPlace = m.InPlace
	}
	out.Marker = f.marked(dataDir)
	// A rewind has finished only if the directory is startable and has all of the following files.
	// standby.signal is written last.
	out.Rewound = !out.InPlace && datadir.Startable(dataDir)
	for _, name := range []string{markerInData, "backup_label", "standby.signal"} {
		out.Rewound = out.Rewound && disk.Exists(filepath.Join(dataDir, name))
	}
	out.Fenced = disk.Exists(f.path("fenced"))
	swap, err := f.swap()
	if err != nil {
		return plan.Files{}, err
	}
	out.Left = swap != nil
	out.Moving = swap != nil && swap.Phase == swapMoving
	text, err := os.ReadFile(f.path("rebuilt"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return plan.Files{}, fmt.Errorf("read the agent's files: %w", err)
	}
	if err == nil {
		if out.Rebuilt, err = strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64); err != nil {
			return plan.Files{}, fmt.Errorf("read %s: %w", f.path("rebuilt"), err)
		}
	}
	// Read this file last, because setRebuilt writes it first. A restored server must never appear complete.
	replay, err := disk.ReadJSON[plan.Replay](f.path(replayRecord))
	if replay != nil {
		out.Replay = *replay
	}
	return out, err
}

// marked reports whether a marker file shows that a rewind or an in-place rebuild has begun. It checks both
// copies of the marker: pg_rewind removes the one in the data directory, and the one in pgproxy's data_dir
// may be lost.
func (f files) marked(dataDir string) bool {
	return disk.Exists(f.path("marker.json")) || disk.Exists(filepath.Join(dataDir, markerInData))
}

func (f files) mark(dataDir string, m marker) error {
	if err := disk.WriteJSON(f.path("marker.json"), m); err != nil {
		return err
	}
	return f.markData(dataDir)
}

// markData writes the file that marks a rewind or rebuild in progress into the data directory. It does
// nothing if the directory has no PG_VERSION.
func (f files) markData(dataDir string) error {
	if !disk.Exists(filepath.Join(dataDir, "PG_VERSION")) {
		return nil
	}
	return disk.WriteData(filepath.Join(dataDir, markerInData), nil)
}

// unmark allows the server to start on dataDir again, and removes both files that mark a rewind or rebuild in
// progress. The marker in the data directory is removed last, so that it remains if unmark is interrupted and
// pgproxy's data_dir is then lost.
func (f files) unmark(dataDir string) error {
	if err := datadir.SetStartable(dataDir, true); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := disk.Remove(f.path("marker.json")); err != nil {
		return err
	}
	return disk.Remove(filepath.Join(dataDir, markerInData))
}

func (f files) setFenced(fenced bool) error {
	if fenced {
		return disk.Write(f.path("fenced"), nil)
	}
	return disk.Remove(f.path("fenced"))
}

// setRebuilt records that the data directory is the result of the rebuild s.
func (f files) setRebuilt(s *swap) error {
	if s.Replay.Pending() {
		if err := disk.WriteJSON(f.path(replayRecord), s.Replay); err != nil {
			return err
		}
	}
	if s.Recovery != 0 {
		if err := disk.Write(f.path("rebuilt"), []byte(strconv.FormatUint(s.Recovery, 10)+"\n")); err != nil {
			return err
		}
	}
	if s.Replay.Pending() {
		return nil
	}
	return disk.Remove(f.path(replayRecord))
}

// mirroredSlots reads the agent's record of the replication slots that this server keeps for receivers
// outside the cluster. Each was created as a copy of a slot on the primary, or dates from when this server
// was the primary.
func (f files) mirroredSlots() (plan.MirroredSlots, error) {
	all, err := disk.ReadJSON[plan.MirroredSlots](f.path("copied_slots.json"))
	if all == nil || err != nil {
		return nil, err
	}
	return *all, nil
}

func (f files) setMirroredSlots(all plan.MirroredSlots) error {
	return disk.WriteJSON(f.path("copied_slots.json"), all)
}
