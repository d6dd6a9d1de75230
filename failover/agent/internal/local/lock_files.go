package local

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"syscall"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/pgproc"
)

// RemoveStaleLocks removes the lock files of a dead postmaster whose process ID is still in use. The ID may
// belong to the unreaped postmaster itself, which in a container can last forever, or to another process of
// the same user. PostgreSQL would mistake that process for a running postmaster and refuse to start
// (CreateLockFile in miscinit.c).
//
// Call RemoveStaleLocks only when no server process is left. If the ID is unused, it leaves the files to
// PostgreSQL.
func (s *Server) RemoveStaleLocks(ctx context.Context, dir string) error {
	path := pgproc.PIDFile(dir)
	lock, err := datadir.ReadLockFile(path)
	if lock.PID <= 0 || lock.DataDirectory == "" || syscall.Kill(lock.PID, 0) != nil {
		return err
	}
	if err := s.checkNoListener(ctx); err != nil {
		return err
	}
	if lock.SocketDirectory != "" {
		socket := filepath.Join(lock.SocketDirectory, fmt.Sprintf(".s.PGSQL.%d.lock", lock.Port))
		other, err := datadir.ReadLockFile(socket)
		if err != nil {
			return err
		}
		if other.PID == lock.PID && other.DataDirectory == lock.DataDirectory {
			if err := disk.Remove(socket); err != nil {
				return err
			}
		}
	}
	if now, err := datadir.ReadLockFile(path); now != lock {
		// The file has changed, so another program is starting the server.
		return err
	}
	if there, err := pgproc.In(dir); err != nil || len(there) > 0 {
		return err
	}
	s.log.Info("removing the stale lock file of a dead postmaster", "pid", lock.PID)
	return disk.Remove(path)
}

// checkNoListener returns an error unless it is certain that no server listens at agent.connect. A server can
// run without its processes being visible, for example if pgproxy is in another container. Removing its lock
// file would make that server shut down.
func (s *Server) checkNoListener(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeout)
	defer cancel()
	conn, err := s.Connect(ctx)
	if err == nil {
		query.Close(conn)
	} else if errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ENOENT) {
		return nil
	} else if _, said := errors.AsType[*pgconn.PgError](err); !said {
		// The server may be hanging, or the agent may be out of file descriptors.
		return fmt.Errorf("postmaster.pid exists, and it is unknown whether that server is running: %w", err)
	}
	return errors.New("a server responds at agent.connect, but its processes are not visible: pgproxy must be able to see the processes of the local server")
}
