package pgupgrade

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/atomicfile"
)

// A Host carries out a Plan. Only one of its methods may run at a time.
type Host struct {
	*Plan
	Dir  string         // result of Directory
	Live *pgconn.Config // the superuser's connection to the server that clients use
	Env  []string       // environment for PostgreSQL's programs
	// CopyConfiguration copies the configuration files in the old data directory to another directory.
	CopyConfiguration func(to string) error
	// Stop ends all processes of the server in a data directory, if there are any.
	Stop func(ctx context.Context, data string) error
	// Progress is called with a description of each step that begins.
	Progress func(step string)
}

func (h *Host) old() server { return server{h.Old, h, h.From} }

// converted returns the new version's server in the work directory.
func (h *Host) converted() server { return server{h.New, h, h.To}.in(h.work()) }

// Facts queries the live server.
func (h *Host) Facts(ctx context.Context) (*Facts, error) {
	f := new(Facts)
	rows, err := query(ctx, h.Live, factsQuery)
	if err == nil {
		err = json.Unmarshal([]byte(rows[0][0]), f)
	}
	if err != nil {
		return nil, fmt.Errorf("query the server: %w", err)
	}
	return f, nil
}

// Create makes the empty cluster for Link, while the old server still runs. It discards the work directory, so Undo must
// have followed any earlier Link.
func (h *Host) Create(ctx context.Context, c Circumstances) error {
	f, err := h.Facts(ctx)
	if err == nil {
		err = f.Refusal(h.Plan, c) // The server may have changed since the rehearsal.
	}
	if err != nil {
		return err
	}
	if err := h.discard(ctx, h.work()); err != nil {
		return err
	}
	return h.converted().create(ctx, f)
}

// discard stops the server in a data directory that has no data of its own, and removes that directory.
func (h *Host) discard(ctx context.Context, data string) error {
	if err := h.Stop(ctx, data); err != nil {
		return err
	}
	return os.RemoveAll(data)
}

// Link runs pg_upgrade on the stopped old server. Undo can still restore that server afterward.
func (h *Host) Link(ctx context.Context) error {
	h.Progress("running pg_upgrade")
	if err := h.converted().configure(); err != nil { // postgresql.auto.conf may have changed since Create
		return err
	}
	return h.pgUpgrade(ctx, h.old(), h.converted())
}

func (h *Host) pgUpgrade(ctx context.Context, from, to server, args ...string) error {
	args = append([]string{
		"--link", "-b", from.Bin, "-B", to.Bin, "-d", from.Data, "-D", to.Data, "-o", from.options(), "-O", to.options(),
		"--socketdir", h.Dir, "-p", strconv.Itoa(privatePort), "-P", strconv.Itoa(privatePort), "--jobs", strconv.Itoa(runtime.NumCPU()),
	}, args...)
	err := to.run(ctx, nil, "pg_upgrade", args...)
	if details := errorsIn(filepath.Join(to.Data, "pg_upgrade_output.d")); err != nil && ctx.Err() == nil && details != "" {
		return fmt.Errorf("pg_upgrade has failed: %s", details) // Its own output only names these files.
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && !exit.Exited() { // Its output has only the steps that succeeded.
		return fmt.Errorf("pg_upgrade has failed: %w", exit)
	}
	return err
}

// Verify starts the converted data privately, gives the planner first statistics if it has none, and returns the
// data's identity. The old data directory must never start once Verify has been called.
func (h *Host) Verify(ctx context.Context) (systemID uint64, timeline uint32, err error) {
	h.Progress(fmt.Sprint("starting PostgreSQL ", h.To, " for a test"))
	return h.verify(ctx, h.converted())
}

func (h *Host) verify(ctx context.Context, s server) (systemID uint64, timeline uint32, err error) {
	err = s.while(ctx, func() error {
		rows, err := s.query(ctx, "SELECT system_identifier || ' ' || timeline_id FROM pg_control_system(), pg_control_checkpoint()")
		if err != nil {
			return err
		}
		var id int64 // PostgreSQL shows the unsigned value as a bigint.
		if _, err := fmt.Sscan(rows[0][0], &id, &timeline); err != nil {
			return err
		}
		if systemID = uint64(id); h.To < keepsStatistics {
			s.sample(ctx)
		}
		return nil
	})
	return systemID, timeline, err
}

// Undo ends a conversion at any point before Verify, and lets the old server start again. It can be repeated.
func (h *Host) Undo(ctx context.Context) error {
	if err := errors.Join(h.Stop(ctx, h.Old.Data), h.discard(ctx, h.work())); err != nil {
		return err
	}
	// pg_upgrade renames the control file before it links the first file.
	if control := filepath.Join(h.Old.Data, "global", "pg_control"); !exists(control) {
		return move(control+".old", control)
	}
	return nil
}

// SetAside ends a conversion at any point, and renames the data directories of both versions, so that nothing starts
// them. id identifies the upgrade. It can be repeated.
func (h *Host) SetAside(ctx context.Context, id uint64) error {
	suffix := fmt.Sprint(setAsideSuffix, id)
	for _, dirs := range [][2]string{{h.Old.Data, h.Old.Data + suffix}, {h.work(), h.New.Data + suffix}} {
		if !exists(dirs[0]) || exists(dirs[1]) {
			continue
		}
		if err := h.Stop(ctx, dirs[0]); err != nil {
			return err
		}
		if err := move(dirs[0], dirs[1]); err != nil {
			return err
		}
	}
	return nil
}

// Install moves the converted data to the new data directory. It can be repeated.
func (h *Host) Install() error {
	if !exists(h.work()) && exists(h.New.Data) {
		return nil
	}
	return move(h.work(), h.New.Data)
}

// move renames a file or directory within its parent, durably.
func move(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(to))
}
