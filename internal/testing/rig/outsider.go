package rig

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
)

// AddOutsider adds an outsider: a host on the cluster's network that runs no pgproxy and is not a backend. It
// has no data directory until InitServer, CopyServer or Restore creates one.
func (c *Cluster) AddOutsider(name string) (*Host, error) {
	dir := filepath.Join(c.o.Dir, name)
	h := &Host{
		Name: name, IP: ip(c.o.Subnet, outsiderNumber+len(c.Outsiders)), HasServer: true, c: c, dir: dir,
		DataDir: filepath.Join(dir, "data"), SocketDir: dir,
	}
	var err error
	if h.Net, err = c.clients.Add(name, h.IP+"/24"); err != nil {
		return nil, err
	}
	c.Outsiders = append(c.Outsiders, h)
	return h, c.bin.Mkdir(dir)
}

// Conninfo returns a connection string for logging in to the host's server as role over TCP.
func (h *Host) Conninfo(role string) string {
	return fmt.Sprintf("host=%s port=%d user=%s password=%s", h.IP, ServerPort, role, h.c.passwords[role])
}

// InitServer creates and starts a new server on an outsider. The server has the cluster's settings and
// superuser password, and does not archive WAL.
func (h *Host) InitServer(ctx context.Context) error {
	if err := h.c.bin.MakeData(ctx, h.DataDir, false); err != nil {
		return err
	}
	if err := errors.Join(h.writeServerConfig(), h.Configure(nil)); err != nil {
		return err
	}
	if err := h.StartServer(ctx); err != nil {
		return err
	}
	return h.Exec(ctx, fmt.Sprintf("ALTER ROLE %s PASSWORD '%s'", pgserver.Superuser, h.c.passwords[pgserver.Superuser]))
}

// CopyServer creates an outsider's data directory with pg_basebackup. It leaves the source's configuration
// files unchanged.
func (h *Host) CopyServer(ctx context.Context, source *Host) error {
	return h.baseBackup(ctx, source, "--no-sync")
}

// Configure appends settings to an outsider's postgresql.conf. It also adds settings that keep a copied
// server from using the original's socket, HBA file and WAL archive.
func (h *Host) Configure(settings map[string]string) error {
	all := map[string]string{
		"unix_socket_directories": h.SocketDir,
		"hba_file":                filepath.Join(h.DataDir, "pg_hba.conf"),
		"archive_mode":            "off",
		"fsync":                   "off",
	}
	maps.Copy(all, settings)
	path := filepath.Join(h.DataDir, "postgresql.conf")
	content, err := os.ReadFile(path)
	if err != nil {
		return fmt.Errorf("configure server of %s: %w", h.Name, err)
	}
	return h.c.bin.WriteFile(path, string(content)+pgserver.Conf(all))
}

// ReceiveWAL starts pg_receivewal --synchronous on an outsider, with name as its application_name. The caller
// must call stop.
func (h *Host) ReceiveWAL(ctx context.Context, primary *Host, name string) (stop func() error, err error) {
	dir := filepath.Join(h.dir, "received")
	if err := h.c.bin.Mkdir(dir); err != nil {
		return nil, err
	}
	cmd := h.c.bin.Command(ctx, "pg_receivewal", "--synchronous", "-D", dir, "-d", primary.Conninfo(pgserver.ReplUser)+" application_name="+name)
	if err := h.Net.Start(cmd); err != nil {
		return nil, err
	}
	return func() error {
		_ = cmd.Process.Kill() // the process may have exited already
		_ = cmd.Wait()         // the error only reports the signal
		return os.RemoveAll(dir)
	}, nil
}

// Run runs a PostgreSQL program on an outsider, until it exits or ctx ends.
func (h *Host) Run(ctx context.Context, program string, args ...string) error {
	cmd := h.c.bin.Command(ctx, program, args...)
	return h.runIn(cmd)
}

// Restore performs a point-in-time recovery on this outsider, from the base backup on the outsider backup and
// the WAL archive. It follows the PostgreSQL manual ("Recovering Using a Continuous Archive Backup"). target
// is the recovery_target_time. Restore returns when the server has been promoted.
func (h *Host) Restore(ctx context.Context, backup *Host, target string) error {
	if err := h.DeleteData(); err != nil {
		return err
	}
	if err := pgserver.CopyData(ctx, backup.DataDir, h.DataDir); err != nil {
		return err
	}
	wal := filepath.Join(h.DataDir, "pg_wal")
	err := errors.Join(os.RemoveAll(wal), h.c.bin.Mkdir(wal), h.c.bin.WriteFile(filepath.Join(h.DataDir, "recovery.signal"), ""), h.Configure(map[string]string{
		"restore_command":        "cp " + h.c.ArchiveDir() + "/%f %p",
		"recovery_target_time":   target,
		"recovery_target_action": "promote",
		// A subscription in the backup must not add rows after the promotion.
		"max_logical_replication_workers": "0",
	}))
	if err != nil {
		return fmt.Errorf("prepare the restore: %w", err)
	}
	if err := h.StartServer(ctx); err != nil {
		return err
	}
	return await.Poll(ctx, "the restored server is promoted", func(ctx context.Context) error {
		recovers, err := h.Query(ctx, "SELECT pg_is_in_recovery()")
		if err != nil && !h.ServerRuns() {
			return await.Stop(fmt.Errorf("the restored server has shut down:\n%s", tail(h.ServerLog(), 10)))
		}
		if recovers != "f" {
			return errors.Join(errors.New("it is in recovery"), err)
		}
		return nil
	})
}
