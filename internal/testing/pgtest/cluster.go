package pgtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
)

// Cluster is a primary with its streaming standbys. The servers are named h1, h2 and so on, and h1 is the
// initial primary.
type Cluster struct {
	Servers []*Server

	bin     pgserver.Binaries
	dir     string
	primary *Server
}

// New creates and starts a cluster, and returns when every standby is streaming. The caller must Close the
// cluster, even if one of its methods has failed.
func New(ctx context.Context, o Options) (*Cluster, error) {
	bin, err := binariesOf(o)
	if err != nil {
		return nil, err
	}
	dir, err := makeRunDir()
	if err != nil {
		return nil, err
	}
	c := &Cluster{bin: bin, dir: dir}
	if err := c.start(ctx, o); err != nil {
		return nil, errors.Join(err, c.Close(context.WithoutCancel(ctx)))
	}
	return c, nil
}

func binariesOf(o Options) (pgserver.Binaries, error) {
	if o.Binaries != nil {
		return *o.Binaries, nil
	}
	return pgserver.FindBinaries()
}

// start creates all data directories and then starts the servers. In this order, the standbys can be plain
// file copies of the primary.
func (c *Cluster) start(ctx context.Context, o Options) error {
	for i := range o.Standbys + 1 {
		s, err := newServer(ctx, c.bin, c.dir, fmt.Sprintf("h%d", i+1), c.primary, o)
		if err != nil {
			return err
		}
		if i == 0 {
			c.primary = s
		}
		c.Servers = append(c.Servers, s)
	}
	for _, s := range c.Standbys() {
		if err := s.makeStandby(c.primary); err != nil {
			return err
		}
	}
	if err := c.primary.Start(ctx); err != nil {
		return err
	}
	if len(c.Standbys()) == 0 {
		return nil
	}
	if err := c.primary.makeSlots(ctx, c.Standbys()); err != nil {
		return err
	}
	g, gctx := errgroup.WithContext(ctx)
	for _, s := range c.Standbys() {
		g.Go(func() error { return s.Start(gctx) })
	}
	if err := g.Wait(); err != nil {
		return err
	}
	return c.WaitForStreaming(ctx)
}

// makeStandby configures the server as a standby of primary, as pg_basebackup -R does.
func (s *Server) makeStandby(primary *Server) error {
	conninfo := fmt.Sprintf("host=127.0.0.1 port=%d user=%s password=%s application_name=%s sslmode=disable",
		primary.Port, ReplUser, Password(ReplUser), s.Name)
	auto := fmt.Sprintf("primary_conninfo = '%s'\nprimary_slot_name = '%s'\n", conninfo, s.Name)
	if err := s.bin.WriteFile(filepath.Join(s.DataDir, "postgresql.auto.conf"), auto); err != nil {
		return err
	}
	return s.bin.WriteFile(filepath.Join(s.DataDir, "standby.signal"), "")
}

// makeSlots creates a replication slot for each standby. The slots reserve WAL immediately.
func (s *Server) makeSlots(ctx context.Context, standbys []*Server) error {
	return s.Exec(ctx, "postgres", fmt.Sprintf(
		"SELECT pg_create_physical_replication_slot(name, true) FROM unnest('{%s}'::name[]) AS name", names(standbys)))
}

func names(servers []*Server) string {
	var all []string
	for _, s := range servers {
		all = append(all, s.Name)
	}
	return strings.Join(all, ",")
}

// Primary returns h1, or the server most recently promoted with Cluster.Promote. It does not query the
// servers.
func (c *Cluster) Primary() *Server { return c.primary }

// Standbys returns all servers except Primary.
func (c *Cluster) Standbys() []*Server {
	var all []*Server
	for _, s := range c.Servers {
		if s != c.primary {
			all = append(all, s)
		}
	}
	return all
}

// Server returns the named server. It panics if there is none.
func (c *Cluster) Server(name string) *Server {
	for _, s := range c.Servers {
		if s.Name == name {
			return s
		}
	}
	panic("BUG: no server is named " + name)
}

// Dir returns the cluster's directory, which Close removes. Callers may put their own files there.
func (c *Cluster) Dir() string { return c.dir }

// Promote promotes the named standby and makes the other running standbys follow it. It does not touch the
// old primary.
func (c *Cluster) Promote(ctx context.Context, name string) error {
	next, old := c.Server(name), c.primary
	if err := next.Promote(ctx); err != nil {
		return err
	}
	c.primary = next
	for _, s := range c.Standbys() {
		if s == old || !s.Running() {
			continue
		}
		if err := next.makeSlots(ctx, []*Server{s}); err != nil {
			return err
		}
		if err := s.makeStandby(next); err != nil {
			return err
		}
		if err := s.Exec(ctx, "postgres", "SELECT pg_reload_conf()"); err != nil {
			return err
		}
	}
	return nil
}

// PauseReplay pauses WAL replay on the named standby and waits until the pause takes effect.
func (c *Cluster) PauseReplay(ctx context.Context, name string) error {
	s := c.Server(name)
	if err := s.Exec(ctx, "postgres", "SELECT pg_wal_replay_pause()"); err != nil {
		return err
	}
	return s.AwaitTrue(ctx, "SELECT pg_get_wal_replay_pause_state() = 'paused'")
}

// ResumeReplay resumes WAL replay after PauseReplay.
func (c *Cluster) ResumeReplay(ctx context.Context, name string) error {
	return c.Server(name).Exec(ctx, "postgres", "SELECT pg_wal_replay_resume()")
}

// WaitForStreaming waits until every running standby streams from the primary.
func (c *Cluster) WaitForStreaming(ctx context.Context) error {
	running := slices.DeleteFunc(c.Standbys(), func(s *Server) bool { return !s.Running() })
	if len(running) == 0 {
		return nil
	}
	q := fmt.Sprintf("SELECT count(DISTINCT application_name) = %d FROM pg_stat_replication WHERE state = 'streaming' AND application_name = ANY ('{%s}')",
		len(running), names(running))
	if err := c.primary.AwaitTrue(ctx, q); err != nil {
		var logs strings.Builder
		for _, s := range running {
			fmt.Fprintf(&logs, "\nlog of server %s:\n%s", s.Name, s.LogTail(20))
		}
		return fmt.Errorf("wait for standbys to stream: %w%s", err, &logs)
	}
	return nil
}

// WaitForCatchup waits until the named standbys, or by default all running ones, have replayed the WAL that
// the primary has written so far. It queries the standbys directly, because pg_stat_replication lags by up to
// wal_receiver_status_interval.
func (c *Cluster) WaitForCatchup(ctx context.Context, names ...string) error {
	// Commit a transaction to flush the WAL. Otherwise, unflushed WAL from asynchronous commits or hint bits
	// might reach the standbys only seconds later.
	lsn, err := c.primary.QueryValue(ctx, "postgres",
		"SET synchronous_commit = local; SELECT pg_logical_emit_message(true, 'pgtest', '')")
	if err != nil {
		return err
	}
	for _, s := range c.Standbys() {
		if !s.Running() || len(names) > 0 && !slices.Contains(names, s.Name) {
			continue
		}
		if err := s.AwaitTrue(ctx, "SELECT pg_last_wal_replay_lsn() >= '"+lsn+"'"); err != nil {
			return fmt.Errorf("wait for standby %s to replay %s: %w\n%s", s.Name, lsn, err, s.LogTail(20))
		}
	}
	return nil
}

// AwaitTrue repeats a query that returns one Boolean until the result is true.
func (s *Server) AwaitTrue(ctx context.Context, query string) error {
	connecting, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	conn, err := s.Conn(connecting, "postgres", Superuser)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	return await.Poll(ctx, query+" is true on "+s.Name, func(ctx context.Context) error {
		var ok bool
		if err := conn.QueryRow(ctx, query).Scan(&ok); err != nil {
			return await.Stop(err)
		}
		return await.Equal(ok, true)
	})
}

// Close stops the servers without a checkpoint and removes all their files. It may be called more than once.
func (c *Cluster) Close(ctx context.Context) error {
	var g errgroup.Group
	for _, s := range c.Servers {
		g.Go(func() error { return s.close(ctx) })
	}
	if err := g.Wait(); err != nil {
		return err
	}
	c.Servers = nil
	if err := os.RemoveAll(c.dir); err != nil {
		return fmt.Errorf("remove cluster: %w", err)
	}
	return nil
}
