package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/pgproc"
)

// removeStaleLocks removes the lock files of a dead postmaster whose process ID is still in use. The ID may
// belong to the unreaped postmaster itself, which in a container can last forever, or to another process of
// the same user. PostgreSQL would mistake that process for a running postmaster and refuse to start
// (CreateLockFile in miscinit.c).
//
// Call removeStaleLocks only when no server process is left. If the ID is unused, it leaves the files to
// PostgreSQL.
func (a *Agent) removeStaleLocks(ctx context.Context, dir string) error {
	path := filepath.Join(dir, "postmaster.pid")
	lock, err := lockLines(path)
	if err != nil || len(lock) < 2 {
		return err
	}
	pid, err := strconv.Atoi(strings.TrimPrefix(lock[0], "-")) // postgres --single writes a negative ID
	if err != nil || pid <= 0 || syscall.Kill(pid, 0) != nil {
		return nil
	}
	if err := a.checkNoListener(ctx); err != nil {
		return err
	}
	// The lines of postmaster.pid are: process ID, data directory, start time, port, first socket directory.
	if len(lock) > 4 && lock[4] != "" {
		socket := filepath.Join(lock[4], ".s.PGSQL."+lock[3]+".lock")
		other, err := lockLines(socket)
		if err != nil {
			return err
		}
		if len(other) > 1 && other[0] == lock[0] && other[1] == lock[1] {
			if err := remove(socket); err != nil {
				return err
			}
		}
	}
	if now, err := lockLines(path); err != nil || len(now) < 2 || now[0] != lock[0] {
		// The file has changed, so another program is starting the server.
		return err
	}
	if there, err := pgproc.In(dir); err != nil || len(there) > 0 {
		return err
	}
	a.log.Info("removing the stale lock file of a dead postmaster", "pid", pid)
	return remove(path)
}

// checkNoListener returns an error unless it is certain that no server listens at agent.connect. A server can
// run without its processes being visible, for example if pgproxy is in another container. Removing its lock
// file would make that server shut down.
func (a *Agent) checkNoListener(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, a.cfg.Timeout)
	defer cancel()
	conn, err := a.connect(ctx)
	if err == nil {
		closeConn(conn)
	} else if errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ENOENT) {
		return nil
	} else if _, said := errors.AsType[*pgconn.PgError](err); !said {
		// The server may be hanging, or the agent may be out of file descriptors.
		return fmt.Errorf("postmaster.pid exists, and it is unknown whether that server is running: %w", err)
	}
	return errors.New("a server responds at agent.connect, but its processes are not visible: pgproxy must be able to see the processes of the local server")
}

// lockLines returns the lines of a lock file, or nil if the file does not exist.
func lockLines(path string) ([]string, error) {
	content, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read lock file: %w", err)
	}
	return strings.Split(strings.TrimRight(string(content), "\n"), "\n"), nil
}
