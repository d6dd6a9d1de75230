package local

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

// RemoveStaleLocks removes the lock files of a dead postmaster that would keep PostgreSQL from starting (CreateLockFile
// in miscinit.c). There are two kinds:
//   - The process ID is still in use. It may belong to the unreaped postmaster itself, which in a container can last
//     forever, or to another process of the same user, as after a boot.
//   - The file has no process ID, because a power failure has lost its contents.
//
// Call RemoveStaleLocks only when no server process is left. It leaves the other lock files to PostgreSQL.
func (s *Server) RemoveStaleLocks(ctx context.Context, dir string) error {
	path := pgproc.PIDFile(dir)
	own, err := datadir.ReadLockFile(path)
	if err != nil {
		return err
	}
	stale := s.staleSocketLocks(ctx, dir, own)
	if disk.Exists(path) && obstructs(own) {
		stale = append(stale, lockFile{path, own})
	}
	if len(stale) == 0 {
		return nil
	}
	if err := s.checkNoListener(ctx); err != nil {
		return err
	}
	for _, lock := range stale {
		// A process or a changed file shows that another program is starting the server.
		if there, err := pgproc.In(dir); err != nil || len(there) > 0 {
			return err
		}
		if now, err := datadir.ReadLockFile(lock.path); now != lock.LockFile {
			return err
		}
		s.log.Info("removing the stale lock file of a dead postmaster", "file", lock.path, "pid", lock.PID)
		if err := disk.Remove(lock.path); err != nil {
			return err
		}
	}
	return nil
}

// lockFile is the path and the content of a lock file.
type lockFile struct {
	path string
	pgproc.LockFile
}

// obstructs reports whether PostgreSQL would refuse to replace an existing lock file.
func obstructs(lock pgproc.LockFile) bool { return lock.PID == 0 || syscall.Kill(lock.PID, 0) == nil }

// staleSocketLocks returns the obstructing lock files that the server in dir has left next to its Unix sockets. own is its
// postmaster.pid, which names only the first directory and may be gone.
func (s *Server) staleSocketLocks(ctx context.Context, dir string, own pgproc.LockFile) (stale []lockFile) {
	// A start reports the errors of the configuration.
	host, _ := s.Startup()
	configured, _ := s.ConfiguredValue(ctx, slices.Concat(s.ConfigOption(), host.Options), "unix_socket_directories")
	cfg, err := s.ConnConfig()
	if err != nil {
		return nil
	}
	for _, socketDir := range append(strings.Split(configured, ","), cfg.Host, own.SocketDirectory) {
		socket := filepath.Join(strings.Trim(socketDir, ` "`), fmt.Sprintf(".s.PGSQL.%d", cfg.Port))
		lock, err := pgproc.ReadLockFile(socket + ".lock")
		known := slices.ContainsFunc(stale, func(l lockFile) bool { return l.path == socket+".lock" })
		if err != nil || known || !filepath.IsAbs(socket) || !obstructs(lock) {
			continue
		}
		ofThisServer := lock.DataDirectory != "" && disk.Resolve(lock.DataDirectory) == disk.Resolve(dir)
		if ofThisServer || lock.PID == 0 && abandoned(ctx, socket) {
			stale = append(stale, lockFile{socket + ".lock", lock})
		}
	}
	return stale
}

// abandoned reports whether it is certain that no process listens at a Unix socket.
func abandoned(ctx context.Context, socket string) bool {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err == nil {
		conn.Close()
	}
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, os.ErrNotExist)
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
		return fmt.Errorf("a lock file exists, and it is unknown whether that server is running: %w", err)
	}
	return errors.New("a server responds at agent.connect, but its processes are not visible: pgproxy must be able to see the processes of the local server")
}
