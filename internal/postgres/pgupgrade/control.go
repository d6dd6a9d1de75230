package pgupgrade

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
)

// control has some fields of a control file, as pg_controldata prints them.
type control struct {
	State      string `json:"state"`
	SystemID   string `json:"system_id"`
	Checkpoint string `json:"checkpoint"`
	Timeline   string `json:"timeline"`
	WALFile    string `json:"wal_file"` // the segment in which a replay from Checkpoint begins
	Checksums  string `json:"checksums"`
}

func controlFile(data string) string { return filepath.Join(data, "global", "pg_control") }

// control reads the control file of the stopped server.
func (s server) control(ctx context.Context) (c control, err error) {
	cmd := exec.CommandContext(ctx, filepath.Join(s.Bin, "pg_controldata"), "-D", s.Data)
	cmd.Env = s.h.Env
	out, err := cmd.CombinedOutput()
	if err == nil && strings.Contains(strings.ToLower(string(out)), "warning") { // such as a wrong checksum
		err = errors.New("it is damaged")
	}
	if err != nil {
		return c, fmt.Errorf("%s cannot be read: %w: %.200q", controlFile(s.Data), err, out)
	}
	for label, field := range map[string]*string{
		"Database cluster state": &c.State, "Database system identifier": &c.SystemID, "Latest checkpoint location": &c.Checkpoint,
		"Latest checkpoint's TimeLineID": &c.Timeline, "Latest checkpoint's REDO WAL file": &c.WALFile, "Data page checksum version": &c.Checksums,
	} {
		_, rest, _ := strings.Cut(string(out), "\n"+label+":")
		line, _, _ := strings.Cut(rest, "\n")
		if *field = strings.TrimSpace(line); *field == "" {
			return c, fmt.Errorf("pg_controldata has printed no line %q", label)
		}
	}
	return c, nil
}

// checkStandby returns an error unless a stopped standby has the same table files as the old primary, whose control file
// after its shutdown is c (S14). A standby that fails this check would stream and pass pg_amcheck, but lack rows.
func (c control) checkStandby(standby control) error {
	switch {
	case standby.SystemID != c.SystemID:
		return fmt.Errorf("the standby has the system identifier %s, but the old primary had %s", standby.SystemID, c.SystemID)
	case standby.Checksums != c.Checksums:
		return fmt.Errorf("the standby has the data checksum version %s, but the old primary had %s", standby.Checksums, c.Checksums)
	case standby.State != "shut down in recovery":
		return fmt.Errorf("the standby has not shut down in order: its state is %q", standby.State)
	case standby.Checkpoint != c.Checkpoint || standby.Timeline != c.Timeline:
		return fmt.Errorf("the standby's last checkpoint is at %s on timeline %s, but the old primary has shut down at %s on timeline %s",
			standby.Checkpoint, standby.Timeline, c.Checkpoint, c.Timeline)
	}
	return nil
}

// Disable keeps the old version from starting in a data directory, in the same way as pg_upgrade. It can be repeated.
func Disable(data string) error {
	if Disabled(data) {
		return nil
	}
	return move(controlFile(data), controlFile(data)+".old")
}

// Disabled reports whether a data directory lacks its control file.
func Disabled(data string) bool { return !exists(controlFile(data)) }
