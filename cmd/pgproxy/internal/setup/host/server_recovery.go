package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// AutoConf is the file in the data directory that ALTER SYSTEM writes.
const AutoConf = "postgresql.auto.conf"

// TargetTimeline is the setting that chooses the timeline of a recovery.
const TargetTimeline = "recovery_target_timeline"

// These are labels in the output of pg_controldata.
const (
	ControlState      = "Database cluster state"
	ControlSystem     = "Database system identifier"
	ControlCheckpoint = "Latest checkpoint location"
	ControlRedo       = "Latest checkpoint's REDO location"
	ControlTimeline   = "Latest checkpoint's TimeLineID"
	ControlSegment    = "Bytes per WAL segment"
)

// DataFile returns the path of a file in the data directory.
func (s *Server) DataFile(name string) string { return filepath.Join(s.DataDirectory, name) }

// Settings returns the settings in the configuration files.
func (s *Server) Settings() (all map[string]string, err error) {
	err = s.Owner.As(func() (err error) { all, err = pgconf.Read(s.ConfigFile, s.DataFile(AutoConf)); return err })
	return all, err
}

// Recovers reports whether the server starts in recovery.
func (s *Server) Recovers() bool {
	return hostfs.Exists(s.DataFile("recovery.signal")) || hostfs.Exists(s.DataFile("standby.signal"))
}

// ControlField returns a field of the control file, or "" if that cannot be read.
func (s *Server) ControlField(ctx context.Context, label string) string {
	out, _ := s.Program(ctx, "pg_controldata", "-D", s.DataDirectory)
	return LabeledValue(out, label)
}

// LabeledValue returns the value in the line "label: value" of a text, or "".
func LabeledValue(text, label string) string {
	_, rest, _ := strings.Cut(text, label+":")
	value, _, _ := strings.Cut(rest, "\n")
	return strings.TrimSpace(value)
}

// CheckVersion returns an error unless the data directory has the major version of the programs.
func (s *Server) CheckVersion() error {
	switch version := strings.TrimSpace(s.Owner.ReadText(s.DataFile("PG_VERSION"))); version {
	case fmt.Sprint(s.Version):
		return nil
	case "":
		return fmt.Errorf("%s has no database cluster", s.DataDirectory)
	default:
		return fmt.Errorf(`%s has data of PostgreSQL %.4s, but this host runs PostgreSQL %d; see "A backup from before a major upgrade" in recovery-by-hand.md`,
			s.DataDirectory, version, s.Version)
	}
}

// NamesTimeline reports whether the operator has chosen a timeline. The agent and backup tools write "latest" by
// themselves, so that value does not count.
func NamesTimeline(settings map[string]string) bool {
	return cmp.Or(settings[TargetTimeline], "latest") != "latest"
}

// TimelineNumber returns the timeline that a value of recovery_target_timeline means, or "" if that is unknown.
func (s *Server) TimelineNumber(value string) string {
	if value != "current" {
		return value
	}
	return LabeledValue(cmp.Or(s.Owner.ReadText(s.DataFile("backup_label")), s.Owner.ReadText(s.DataFile("backup_label.old"))), "START TIMELINE")
}

// TimelineValue returns the value of recovery_target_timeline for a timeline. A number needs the history file, which the
// archive lacks if archiving began on the backup's timeline.
func (s *Server) TimelineValue(timeline uint32) string {
	if number := fmt.Sprint(timeline); !hostfs.Exists(s.DataFile("backup_label")) || number != s.TimelineNumber("current") {
		return number
	}
	return "current"
}

// chooseTimeline makes a restored backup follow the last timeline that the agent has seen archived, unless the operator
// has chosen one. PostgreSQL would follow the newest in the archive, which an earlier attempt may have written.
func (l LocalServer) chooseTimeline(ctx context.Context, out io.Writer) error {
	var last ArchivePosition
	settings, err := l.Settings()
	if err = errors.Join(err, l.ReadRecord(PositionFile, &last)); err != nil || NamesTimeline(settings) {
		return err
	}
	if last.Timeline == 0 || fmt.Sprint(last.SystemID) != l.ControlField(ctx, ControlSystem) {
		fmt.Fprintf(out, "warning: this host does not know the cluster's timeline, so the recovery follows the newest in the archive; set %s to choose one\n", TargetTimeline)
		return nil
	}
	fmt.Fprintf(out, "recovering along timeline %d, the cluster's last that this host knows\n", last.Timeline)
	line := pgconf.FormatLine(TargetTimeline, l.TimelineValue(last.Timeline))
	return l.Owner.EditFile(l.DataFile(AutoConf), func(old string) string { return old + line })
}

// processWait is how long the processes of a server may take to appear or to exit after pg_ctl has returned.
const processWait = 10 * time.Second

// AwaitRunning is like dialog.Await, but gives up when the server has exited.
func (s *Server) AwaitRunning(ctx context.Context, timeout time.Duration, check func(context.Context) error) error {
	seen := time.Now()
	return dialog.Await(ctx, timeout, func(attempt context.Context) error {
		err := check(attempt)
		if err == nil || s.Running(ctx) {
			seen = time.Now()
		} else if time.Since(seen) > processWait {
			return fmt.Errorf("%w: it has exited", dialog.ErrGaveUp)
		}
		return err
	})
}

// StopCompletely stops the server, and waits for the processes that outlive the postmaster.
func (s *Server) StopCompletely(ctx context.Context) error {
	err := s.Stop(ctx) // It fails if only those are left.
	return dialog.Await(ctx, processWait, func(ctx context.Context) error {
		if s.Running(ctx) {
			return cmp.Or(err, errors.New("processes of the server have not exited"))
		}
		return ctx.Err() // Running cannot tell after a cancellation.
	})
}

// awaitRecovery waits until a recovery has ended or paused, and prints how far it has come.
func (s *Server) awaitRecovery(ctx context.Context, out io.Writer) error {
	return s.AwaitRunning(ctx, dialog.Forever, func(ctx context.Context) error {
		result, err := s.SQL(ctx, "postgres", `SELECT CASE WHEN NOT pg_is_in_recovery() THEN 'has ended'
			WHEN pg_is_wal_replay_paused() THEN 'has paused, and the server log says why' END`)
		if result == "" {
			return cmp.Or(err, errors.New(s.LastCommit(ctx)))
		}
		fmt.Fprintf(out, "the recovery %s; %s\n", result, s.LastCommit(ctx))
		return nil
	})
}

// LastCommit describes the last transaction that the running server has replayed.
func (s *Server) LastCommit(ctx context.Context) string {
	at, err := s.SQL(ctx, "postgres", "SET datestyle = ISO; SELECT pg_last_xact_replay_timestamp()")
	switch {
	case err != nil:
		return "the last replayed commit is unknown: " + err.Error()
	case at == "":
		return "the server has replayed no commit since it started"
	}
	return "the last replayed commit was at " + at
}

// IsStandby reports whether the data directory belongs to a standby.
func (s *Server) IsStandby() bool {
	return hostfs.Exists(filepath.Join(s.DataDirectory, "standby.signal"))
}
