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
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/internal/text/conceal"
)

// A Host carries out a Plan. Only one of its methods may run at a time.
type Host struct {
	*Plan
	Dir  string         // result of Directory
	Live *pgconn.Config // the superuser's connection to the server that clients use
	Env  []string       // environment for PostgreSQL's programs
	// Options are the command-line options with which the host starts the old version.
	Options []string
	// CopyConfiguration copies the configuration files in the old data directory to another directory.
	CopyConfiguration func(to string) error
	// Stop ends all processes of the server in a data directory, if there are any.
	Stop func(ctx context.Context, data string) error
	// Progress is called with a description of each step that begins.
	Progress func(step string)
	// StandbySlot is the replication slot of a standby that will call Unpack, or "". Link then writes the bundle, and
	// Verify creates the slot.
	StandbySlot string
}

func (h *Host) old() server { return server{h.Old, h, h.From} }

// converted returns the new version's server in the work directory.
func (h *Host) converted() server { return server{h.New, h, h.To}.in(h.work()) }

// live returns the connection to the live server of the old version.
func (h *Host) live() *pgconn.Config { return withSession(h.Live, h.From) }

// Facts queries the live server.
func (h *Host) Facts(ctx context.Context) (*Facts, error) {
	f := new(Facts)
	rows, err := query(ctx, h.live(), factsQuery)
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
	if err := h.discard(ctx); err != nil {
		return err
	}
	return h.converted().create(ctx, f, h.workWAL())
}

// discard stops the server in the work directory, and removes its directories.
func (h *Host) discard(ctx context.Context) error {
	err := h.Stop(ctx, h.work())
	if err != nil {
		return err
	}
	for _, dir := range append(h.inTablespaces(h.To), h.workWAL(), h.work()) {
		err = errors.Join(err, os.RemoveAll(dir))
	}
	return err
}

// Link runs pg_upgrade on the stopped old server. Undo can still restore that server afterward.
func (h *Host) Link(ctx context.Context) error {
	h.Progress("running pg_upgrade")
	if err := h.converted().configure(); err != nil { // The files may have changed since Create.
		return err
	}
	if h.StandbySlot != "" {
		return h.linkAndPack(ctx)
	}
	return h.link(ctx, h.old(), h.converted(), nil)
}

// link first starts the empty server with the options of the test. Verify would also find a setting that the host cannot
// provide, but the old data directory would be lost by then.
func (h *Host) link(ctx context.Context, from, to server, options []string) error {
	if err := to.while(ctx, options, nil); err != nil {
		return err
	}
	return h.pgUpgrade(ctx, from, to)
}

// inDoubleQuotes escapes a server's options for the shell through which pg_upgrade passes them to pg_ctl.
var inDoubleQuotes = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "$", `\$`, "`", "\\`")

func (h *Host) pgUpgrade(ctx context.Context, from, to server, args ...string) error {
	args = append([]string{
		"--link", "-b", from.Bin, "-B", to.Bin, "-d", from.Data, "-D", to.Data,
		"-o", inDoubleQuotes.Replace(from.options(small...)), "-O", inDoubleQuotes.Replace(to.options(small...)),
		"--socketdir", h.Dir, "-p", strconv.Itoa(privatePort), "-P", strconv.Itoa(privatePort), "--jobs", strconv.Itoa(runtime.NumCPU()),
	}, args...)
	err := to.run(ctx, "pg_upgrade", args...)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && !exit.Exited() { // Its output has only the steps that succeeded.
		return fmt.Errorf("pg_upgrade has failed: %w", exit)
	}
	if err != nil && ctx.Err() == nil {
		if details := conceal.In(upgradeFailure(to.Data), to.secrets()...); details != "" { // Its own output only names the files that have them.
			return fmt.Errorf("pg_upgrade has failed: %s", details)
		}
	}
	return err
}

// Verify starts the converted data privately with the real memory and logging settings, gives the planner first
// statistics if it has none, and returns the data's identity. The old data directory must never start once Verify has
// been called.
func (h *Host) Verify(ctx context.Context) (systemID uint64, timeline uint32, err error) {
	h.Progress(fmt.Sprint("starting PostgreSQL ", h.To, " for a test"))
	return h.verify(ctx, h.converted(), nil)
}

func (h *Host) verify(ctx context.Context, s server, options []string) (systemID uint64, timeline uint32, err error) {
	err = s.while(ctx, options, func() error {
		if h.StandbySlot != "" { // The slot must precede the first checkpoint. The standby checks it, and reports a failure.
			_, _ = s.query(ctx, "SELECT pg_create_physical_replication_slot("+sqlquote.Literal(h.StandbySlot)+", true)")
		}
		rows, err := s.query(ctx, "SELECT system_identifier || ' ' || timeline_id FROM pg_control_system(), pg_control_checkpoint()")
		if err != nil {
			return err
		}
		var id int64 // PostgreSQL shows the unsigned value as a bigint.
		if _, err := fmt.Sscan(rows[0][0], &id, &timeline); err != nil {
			return err
		}
		if systemID = uint64(id); h.To < keepsStatistics {
			return s.sample(ctx)
		}
		return nil
	})
	return systemID, timeline, err
}

// Undo ends a conversion at any point before Verify, and lets the old server start again. It can be repeated.
func (h *Host) Undo(ctx context.Context) error {
	if err := errors.Join(h.Stop(ctx, h.Old.Data), h.discard(ctx)); err != nil {
		return err
	}
	// pg_upgrade renames the control file before it links the first file.
	if Disabled(h.Old.Data) {
		return move(controlFile(h.Old.Data)+".old", controlFile(h.Old.Data))
	}
	return nil
}

// SetAside ends a conversion at any point, and renames the directories of both versions, so that nothing starts
// them. id identifies the upgrade. It can be repeated.
func (h *Host) SetAside(ctx context.Context, id uint64) error {
	if err := errors.Join(h.Stop(ctx, h.Old.Data), h.Stop(ctx, h.work())); err != nil {
		return err
	}
	if err := setAside(h.Old.Data, h.Old.Data, id); err != nil {
		return err
	}
	return setAside(h.work(), h.New.Data, id)
}

// setAside renames a stopped data directory to name with the suffix for the upgrade id. It also renames the directories to
// which that links, because a rebuild would delete them. It can be repeated.
func setAside(data, name string, id uint64) error {
	suffix := fmt.Sprint(setAsideSuffix, id)
	if !exists(data) || exists(name+suffix) {
		return nil
	}
	for _, link := range links(data) {
		if err := moveLinked(link, strings.TrimSuffix(target(link), suffix)+suffix); err != nil {
			return err
		}
	}
	return move(data, name+suffix)
}

// Install moves the converted data to the new data directory. It can be repeated.
func (h *Host) Install() error {
	if !exists(h.work()) && exists(h.New.Data) {
		return nil
	}
	if link := filepath.Join(h.work(), "pg_wal"); target(link) != "" {
		if exists(target(link)) && target(link) != h.NewWAL() && exists(h.NewWAL()) {
			return fmt.Errorf("%s exists already; move it elsewhere", h.NewWAL())
		}
		if err := moveLinked(link, h.NewWAL()); err != nil {
			return err
		}
	}
	return move(h.work(), h.New.Data)
}
