package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// This file lets a standby keep its table files in a major upgrade. It is one more way to fill the new directories of a
// rebuild. S14 has the rules, and pgupgrade.Host.Unpack checks most of them.

const (
	// lastReplayStall is how long the replay of the old version's last WAL may stand still. It exceeds the default of
	// max_standby_streaming_delay.
	lastReplayStall = 40 * time.Second
	// lastShutdownTimeout is how long the old version's fast shutdown may make no progress.
	lastShutdownTimeout = 5 * time.Minute
	// bundleChunk is the number of bytes that one query reads from the bundle, and bundleTimeout limits that query.
	bundleChunk   = 1 << 20
	bundleTimeout = time.Minute
)

// stopInOrder lets the old version's standby replay all WAL, and shuts it down cleanly. A failure is only logged, because
// Unpack decides by the control file.
func (k *upgradeKeeper) stopInOrder(ctx context.Context) {
	server, replayed, since := k.a.server, "", time.Now()
	err := sleep.Until(ctx, func() (bool, error) {
		if pid, err := datadir.Postmaster(server.DataDir()); pid == 0 {
			return true, err
		}
		ctx, cancel := context.WithTimeout(ctx, k.a.cfg.Timeout)
		defer cancel()
		row, err := query.Row(ctx, server.Conn, "SELECT at, at >= pg_last_wal_receive_lsn() OR pg_is_wal_replay_paused() FROM pg_last_wal_replay_lsn() at")
		if err == nil && row[0] != replayed {
			replayed, since = row[0], time.Now()
		}
		if time.Since(since) > lastReplayStall {
			return false, errors.Join(fmt.Errorf("the replay has stood still for %v", lastReplayStall), err)
		}
		return err == nil && row[1] == "t", nil
	})
	if err = errors.Join(err, server.StopFast(ctx, lastShutdownTimeout)); err != nil {
		k.a.log.Warn("the old version has not stopped in order, so the standby may have to be rebuilt", "err", err)
	}
}

// linksFrom returns the old data directory if the rebuild t is to link its table files, and otherwise "".
func (k *upgradeKeeper) linksFrom(t *task) (string, error) {
	if !t.state.Links(k.a.deps.Backend) || t.step.FromPrimary || t.step.InPlace || disk.Exists(filepath.Join(k.a.server.DataDir(), "PG_VERSION")) {
		return "", nil
	}
	h, err := k.host(0, nil)
	if err != nil {
		return "", err
	}
	return h.Old.Data, nil
}

// link is like runBaseBackup for a standby that keeps its table files. It returns an unusableError unless a retry may succeed.
func (k *upgradeKeeper) link(ctx context.Context, t *task, source *cluster.Backend, p rebuildPlan, s *swap) error {
	a := k.a
	if t.state.Upgrade.LinkMarked {
		return unusable(plan.NotLinked + ": the standby was marked for a rebuild before the commit")
	}
	t.progress.setTask(cluster.TaskLink)
	t.progress.set(0, "linking the table files")
	h, err := k.host(0, nil)
	if err != nil {
		return err
	}
	conn, err := a.connectTo(ctx, source, false)
	if err != nil {
		return err
	}
	defer query.Close(conn)
	to := pgupgrade.Destination{Data: p.data + newSuffix, Outside: make(map[string]string)}
	for _, space := range p.tablespaces {
		to.Outside[filepath.Join("pg_tblspc", space.oid)] = space.local + newSuffix
	}
	if p.wal != "" {
		to.Outside["pg_wal"] = p.wal + newSuffix
	}
	s.OldControl, _ = os.ReadFile(filepath.Join(s.LinkedFrom, "global", "pg_control")) // Unpack reports an error.
	checkpoint, err := h.Unpack(ctx, &bundleReader{ctx: ctx, conn: conn}, t.state.SystemID, to)
	if err == nil {
		s.Replay, err = replayAfterLink(ctx, conn, a.slotOn(source), checkpoint, t.state.Timeline)
	}
	switch {
	case err == nil:
		return a.prepareBackup(p, to.Data, source)
	case ctx.Err() != nil || conn.IsClosed():
		return err
	}
	return unusable(plan.NotLinked+": %w", err)
}

// replayAfterLink returns the WAL that a linked standby has to replay from a checkpoint, provided that its slot has kept that WAL.
func replayAfterLink(ctx context.Context, conn query.Conn, slot, checkpoint string, timeline uint32) (plan.Replay, error) {
	ctx, cancel := context.WithTimeout(ctx, bundleTimeout)
	defer cancel()
	row, err := query.Row(ctx, conn, fmt.Sprintf(`SELECT start, pg_current_wal_flush_lsn(), EXISTS (SELECT FROM pg_replication_slots
		WHERE slot_name = %s AND restart_lsn <= start AND wal_status <> 'lost') FROM CAST(%s AS pg_lsn) start`, sqlquote.Literal(slot), sqlquote.Literal(checkpoint)))
	if err != nil {
		return plan.Replay{}, err
	}
	r := query.Reader{Row: row}
	replay := plan.Replay{From: r.LSN(), To: r.LSN(), Timeline: timeline, Linked: true}
	if r.Text() != "t" {
		return plan.Replay{}, fmt.Errorf("the slot %s has not kept the WAL from %s on", slot, checkpoint)
	}
	return replay, r.Err
}

// A bundleReader reads the bundle from the primary's data directory. The replication role may do that for pg_rewind.
type bundleReader struct {
	ctx    context.Context
	conn   query.Session
	offset int
	unread []byte
}

func (r *bundleReader) Read(p []byte) (int, error) {
	if len(r.unread) == 0 {
		ctx, cancel := context.WithTimeout(r.ctx, bundleTimeout)
		defer cancel()
		const binary = 1
		sql := fmt.Sprintf("SELECT pg_read_binary_file(%s, %d, %d, false)", sqlquote.Literal(pgupgrade.Bundle), r.offset, bundleChunk)
		result := r.conn.ExecParams(ctx, sql, nil, nil, nil, []int16{binary}).Read()
		if result.Err != nil {
			return 0, result.Err
		}
		if r.unread = result.Rows[0][0]; len(r.unread) == 0 {
			return 0, io.EOF
		}
		r.offset += len(r.unread)
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

// oldVersionHasRun reports whether the old version was started since its files were linked, and may have changed them.
func (s *swap) oldVersionHasRun() bool {
	if s.LinkedFrom == "" || pgupgrade.Disabled(s.LinkedFrom) {
		return false
	}
	now, err := os.ReadFile(filepath.Join(s.LinkedFrom, "global", "pg_control"))
	return err != nil || !bytes.Equal(now, s.OldControl)
}

// giveUpOldVersion keeps the old version from running on the files that it shares with the linked directories of s. It can
// be repeated.
func (s *swap) giveUpOldVersion(ctx context.Context) error {
	if s.LinkedFrom == "" {
		return nil
	}
	if err := pgupgrade.Disable(s.LinkedFrom); err != nil {
		return err
	}
	return datadir.KillAll(ctx, s.LinkedFrom) // A server that is just starting has not written its control file yet.
}

// removeOldTablespaces removes the old version's tablespaces once the linked directories of s are in place. A later rebuild
// would otherwise keep those, which are useless by now, instead of the linked ones.
func (s *swap) removeOldTablespaces() (err error) {
	if s.LinkedFrom == "" {
		return nil
	}
	for _, d := range s.Dirs[:len(s.Dirs)-1] {
		err = errors.Join(err, removeAll(d+oldSuffix))
	}
	return err
}
