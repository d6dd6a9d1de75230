package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// This file checks and prepares the directory that agent.rebuild_command has filled (S9).

// primaryFacts is what a restored backup is compared with.
type primaryFacts struct {
	state     *cluster.State
	major     string
	checksums bool
	end       cluster.LSN
}

// awaitPrimary queries the current primary. It waits through a failover, and gives up only if the rebuild is no
// longer wanted.
func (a *Agent) awaitPrimary(ctx context.Context, t *task) (*cluster.Backend, primaryFacts, error) {
	for {
		state, err := a.deps.State(), errors.New("there is none")
		if !stillWanted(t, state, a.deps.Backend) {
			return nil, primaryFacts{}, &unconfirmedError{errStateChanged}
		}
		if b := state.Backend(state.Primary); b != nil {
			f := primaryFacts{state: state}
			if err = f.read(ctx, a, b); err == nil {
				return b, f, nil
			}
		}
		t.progress.set(0, "waiting for the primary: "+err.Error())
		if !sleep.For(ctx, inspectInterval) {
			return nil, primaryFacts{}, ctx.Err()
		}
	}
}

func (f *primaryFacts) read(ctx context.Context, a *Agent, primary *cluster.Backend) error {
	ctx, cancel := context.WithTimeout(ctx, 2*connectTimeout)
	defer cancel()
	conn, err := a.connectTo(ctx, primary, false)
	if err != nil {
		return err
	}
	defer query.Close(conn)
	row, err := query.Row(ctx, conn, "SELECT current_setting('server_version_num')::int / 10000, current_setting('data_checksums'), pg_current_wal_flush_lsn()")
	if err != nil {
		return err
	}
	r := query.Reader{Row: row}
	f.major, f.checksums, f.end = r.Text(), r.Text() == "on", r.LSN()
	return r.Err
}

// labelStart matches the first line of backup_label. The name of a WAL file begins with its timeline.
var labelStart = regexp.MustCompile(`^START WAL LOCATION: (\S+) \(file ([0-9A-F]{8})`)

// checkRestored returns the WAL that the backup in dir has to replay, or the reason why that backup cannot become a
// standby of the primary.
func (a *Agent) checkRestored(ctx context.Context, dir string, primary primaryFacts) (plan.Replay, error) {
	var none plan.Replay
	version, err := os.ReadFile(filepath.Join(dir, "PG_VERSION"))
	if err != nil {
		return none, fmt.Errorf("it is no data directory: %w", err)
	}
	if major := strings.TrimSpace(string(version)); major != primary.major {
		return none, fmt.Errorf("it has PostgreSQL %s, but the primary has %s", major, primary.major)
	}
	c, err := a.server.ReadControlIn(ctx, dir)
	if err != nil {
		return none, err
	}
	label, _ := os.ReadFile(filepath.Join(dir, "backup_label"))
	start := labelStart.FindStringSubmatch(string(label))
	spaces, _ := os.ReadFile(filepath.Join(dir, "tablespace_map"))
	switch {
	case c.SystemID != primary.state.SystemID:
		return none, fmt.Errorf("it has the system identifier %d, but the cluster has %d", c.SystemID, primary.state.SystemID)
	case c.Checksums != primary.checksums:
		return none, errors.New("its data_checksums differs from the primary's")
	case start == nil:
		return none, errors.New("it has no valid backup_label")
	case len(spaces) > 0:
		return none, errors.New("it has tablespaces")
	}
	from, err := cluster.ParseLSN(start[1])
	if err != nil {
		return none, fmt.Errorf("read backup_label: %w", err)
	}
	timeline, _ := strconv.ParseUint(start[2], 16, 32) // labelStart has checked the syntax
	// The backup needs the record at from, so its timeline must continue beyond that position.
	if !primary.state.Ancestor(uint32(timeline), from+1) || from > primary.end {
		return none, fmt.Errorf("it begins at %v on timeline %d, which is not in the cluster's history", from, timeline)
	}
	return plan.Replay{From: from, To: primary.end, Timeline: primary.state.Timeline}, nil
}

// prepareRestored is prepareBackup for a directory that a backup tool has filled. It can be repeated.
func (a *Agent) prepareRestored(p rebuildPlan, s *swap, source *cluster.Backend) error {
	dir := p.data + s.suffix()
	switch wal := filepath.Join(dir, "pg_wal"); {
	case isLink(wal) && disk.Resolve(wal) != p.wal:
		return unusable("agent.rebuild_command has restored pg_wal as a symbolic link, but must restore a directory")
	case !isLink(wal) && p.wal != "":
		// Keep the backup's group access, as prepareBackup does.
		global, err := os.Stat(filepath.Join(dir, "global"))
		if err == nil {
			err = moveFiles(wal, p.wal+s.suffix(), global.Mode().Perm())
		}
		if err != nil {
			return fmt.Errorf("move the restored WAL: %w", err)
		}
	}
	// The tool's restore_command may name the directory that it has filled. The host's own setting takes its place.
	if err := a.server.AutoConf.Write(dir, autoconf.Reset("restore_command")); err != nil {
		return err
	}
	if err := a.prepareBackup(p, dir, source); err != nil {
		return err
	}
	// Unlike pg_basebackup, a tool need not flush its files.
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	return os.NewSyscallError("syncfs", unix.Syncfs(int(f.Fd())))
}

// moveFiles replaces the contents of the directory to with those of from, which may be on another file system, and
// removes from. The directories get the given mode.
func moveFiles(from, to string, mode fs.FileMode) error {
	if err := emptyDir(to); err != nil {
		return err
	}
	err := filepath.WalkDir(from, func(path string, e fs.DirEntry, err error) error {
		target := to + strings.TrimPrefix(path, from)
		switch {
		case err != nil:
			return err
		case !e.IsDir():
			return disk.Copy(path, target)
		}
		return errors.Join(os.MkdirAll(target, mode), os.Chmod(target, mode))
	})
	if err != nil {
		return err
	}
	return removeAll(from)
}

// dropUnreplayed stops a restored server that has not caught up, and marks its directories for removal. The disk need
// not have room for a third copy. It does nothing unless the data from before that restore is still there.
func (a *Agent) dropUnreplayed(ctx context.Context, t *task, p rebuildPlan) error {
	if !disk.Exists(p.data + oldSuffix) {
		return nil
	}
	if err := a.confirm(ctx, t); err != nil {
		return err
	}
	if err := a.server.StopHard(ctx); err != nil {
		return err
	}
	if disk.Exists(p.data) {
		if err := errors.Join(a.saveCurrentConfiguration(), rescueUserFiles(p.data, p.data+oldSuffix)); err != nil {
			return err
		}
	}
	for _, d := range []string{p.data, p.wal} {
		if d == "" || !disk.Exists(d) || !disk.Exists(d+oldSuffix) {
			continue
		}
		if err := removeAll(d + newSuffix); err != nil {
			return err
		}
		if err := disk.Rename(d, d+newSuffix); err != nil {
			return err
		}
	}
	return nil
}

// replayTimeline returns the timeline that the local standby is replaying. Only IDENTIFY_SYSTEM shows it.
func (a *Agent) replayTimeline(ctx context.Context) (uint32, error) {
	cfg, err := a.server.ConnConfig()
	if err != nil {
		return 0, err
	}
	// Unlike a physical connection, this one needs no replication entry in pg_hba.conf.
	cfg.RuntimeParams["replication"] = "database"
	pg, err := a.server.LogIn(ctx, a.deps.Backend, cfg)
	if err != nil {
		return 0, fmt.Errorf("read the timeline of the replay: %w", err)
	}
	conn := query.Session{PgConn: pg}
	defer query.Close(conn)
	row, err := query.Row(ctx, conn, "IDENTIFY_SYSTEM")
	if err != nil {
		return 0, fmt.Errorf("read the timeline of the replay: %w", err)
	}
	r := query.Reader{Row: row[1:]}
	return uint32(r.Number()), r.Err
}
