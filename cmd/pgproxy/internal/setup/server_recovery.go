package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

const targetTimeline = "recovery_target_timeline"

// These are labels in the output of pg_controldata.
const (
	controlState      = "Database cluster state"
	controlSystem     = "Database system identifier"
	controlCheckpoint = "Latest checkpoint location"
	controlRedo       = "Latest checkpoint's REDO location"
	controlTimeline   = "Latest checkpoint's TimeLineID"
	controlSegment    = "Bytes per WAL segment"
)

func (s *Server) dataFile(name string) string { return filepath.Join(s.DataDirectory, name) }

// settings returns the settings in the configuration files.
func (s *Server) settings() (all map[string]string, err error) {
	err = s.Owner.As(func() (err error) { all, err = pgconf.Read(s.ConfigFile, s.dataFile(autoConf)); return err })
	return all, err
}

// recovers reports whether the server starts in recovery.
func (s *Server) recovers() bool {
	return exists(s.dataFile("recovery.signal")) || exists(s.dataFile("standby.signal"))
}

// control returns a field of the control file, or "" if that cannot be read.
func (s *Server) control(ctx context.Context, label string) string {
	out, _ := s.Program(ctx, "pg_controldata", "-D", s.DataDirectory)
	return field(out, label)
}

// field returns the value in the line "label: value" of a text, or "".
func field(text, label string) string {
	_, rest, _ := strings.Cut(text, label+":")
	value, _, _ := strings.Cut(rest, "\n")
	return strings.TrimSpace(value)
}

// checkVersion returns an error unless the data directory has the major version of the programs.
func (s *Server) checkVersion() error {
	switch version := strings.TrimSpace(s.Owner.readText(s.dataFile("PG_VERSION"))); version {
	case fmt.Sprint(s.Version):
		return nil
	case "":
		return fmt.Errorf("%s has no database cluster", s.DataDirectory)
	default:
		return fmt.Errorf(`%s has data of PostgreSQL %.4s, but this host runs PostgreSQL %d; see "A backup from before a major upgrade" in recovery-by-hand.md`,
			s.DataDirectory, version, s.Version)
	}
}

// namesTimeline reports whether the operator has chosen a timeline. The agent and backup tools write "latest" by
// themselves, so that value does not count.
func namesTimeline(settings map[string]string) bool {
	return cmp.Or(settings[targetTimeline], "latest") != "latest"
}

// timelineNumber returns the timeline that a value of recovery_target_timeline means, or "" if that is unknown.
func (s *Server) timelineNumber(value string) string {
	if value != "current" {
		return value
	}
	return field(cmp.Or(s.Owner.readText(s.dataFile("backup_label")), s.Owner.readText(s.dataFile("backup_label.old"))), "START TIMELINE")
}

// timelineValue returns the value of recovery_target_timeline for a timeline. A number needs the history file, which the
// archive lacks if archiving began on the backup's timeline.
func (s *Server) timelineValue(timeline uint32) string {
	if number := fmt.Sprint(timeline); !exists(s.dataFile("backup_label")) || number != s.timelineNumber("current") {
		return number
	}
	return "current"
}

// chooseTimeline makes a restored backup follow the last timeline that the agent has seen archived, unless the operator
// has chosen one. PostgreSQL would follow the newest in the archive, which an earlier attempt may have written.
func (l LocalServer) chooseTimeline(ctx context.Context, out io.Writer) error {
	var last archivePosition
	settings, err := l.settings()
	if err = errors.Join(err, l.readRecord(positionFile, &last)); err != nil || namesTimeline(settings) {
		return err
	}
	if last.Timeline == 0 || fmt.Sprint(last.SystemID) != l.control(ctx, controlSystem) {
		fmt.Fprintf(out, "warning: this host does not know the cluster's timeline, so the recovery follows the newest in the archive; set %s to choose one\n", targetTimeline)
		return nil
	}
	fmt.Fprintf(out, "recovering along timeline %d, the cluster's last that this host knows\n", last.Timeline)
	line := pgconf.FormatLine(targetTimeline, l.timelineValue(last.Timeline))
	return l.Owner.editFile(l.dataFile(autoConf), func(old string) string { return old + line })
}

// processWait is how long the processes of a server may take to appear or to exit after pg_ctl has returned.
const processWait = 10 * time.Second

// awaitRunning is like Await, but gives up when the server has exited.
func (s *Server) awaitRunning(ctx context.Context, timeout time.Duration, check func(context.Context) error) error {
	seen := time.Now()
	return Await(ctx, timeout, func(attempt context.Context) error {
		err := check(attempt)
		if err == nil || s.Running(ctx) {
			seen = time.Now()
		} else if time.Since(seen) > processWait {
			return fmt.Errorf("%w: it has exited", errGaveUp)
		}
		return err
	})
}

// stopCompletely stops the server, and waits for the processes that outlive the postmaster.
func (s *Server) stopCompletely(ctx context.Context) error {
	err := s.Stop(ctx) // It fails if only those are left.
	return Await(ctx, processWait, func(ctx context.Context) error {
		if s.Running(ctx) {
			return cmp.Or(err, errors.New("processes of the server have not exited"))
		}
		return ctx.Err() // Running cannot tell after a cancellation.
	})
}

// awaitRecovery waits until a recovery has ended or paused, and prints how far it has come.
func (s *Server) awaitRecovery(ctx context.Context, out io.Writer) error {
	return s.awaitRunning(ctx, forever, func(ctx context.Context) error {
		result, err := s.SQL(ctx, "postgres", `SELECT CASE WHEN NOT pg_is_in_recovery() THEN 'has ended'
			WHEN pg_is_wal_replay_paused() THEN 'has paused, and the server log says why' END`)
		if result == "" {
			return cmp.Or(err, errors.New(s.lastCommit(ctx)))
		}
		fmt.Fprintf(out, "the recovery %s; %s\n", result, s.lastCommit(ctx))
		return nil
	})
}

// lastCommit describes the last transaction that the running server has replayed.
func (s *Server) lastCommit(ctx context.Context) string {
	at, err := s.SQL(ctx, "postgres", "SET datestyle = ISO; SELECT pg_last_xact_replay_timestamp()")
	switch {
	case err != nil:
		return "the last replayed commit is unknown: " + err.Error()
	case at == "":
		return "the server has replayed no commit since it started"
	}
	return "the last replayed commit was at " + at
}
