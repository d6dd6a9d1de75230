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

// releaseLocks removes the lock files of a postmaster that is gone while its number is
// somebody's: its own, as long as process 1 has not reaped it (in a container that may be for
// ever), or that of another process of this user. PostgreSQL takes him for the postmaster and
// does not start (CreateLockFile in miscinit.c). To be called when no process of the server is
// left; where the number is nobody's the files stay, and PostgreSQL looks itself.
func (a *Agent) removeStaleLocks(ctx context.Context, dir string) error {
	path := filepath.Join(dir, "postmaster.pid")
	lock, err := lockLines(path)
	if err != nil || len(lock) < 2 {
		return err
	}
	pid, err := strconv.Atoi(strings.TrimPrefix(lock[0], "-")) // negative: postgres --single
	if err != nil || pid <= 0 || syscall.Kill(pid, 0) != nil {
		return nil
	}
	if err := a.checkNoListener(ctx); err != nil {
		return err
	}
	// Lines of the file: number, data directory, start time, port, first directory of sockets.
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
		return err // somebody starts it
	}
	if there, err := pgproc.In(dir); err != nil || len(there) > 0 {
		return err
	}
	a.log.Info("lock file of a postmaster that is gone removed", "pid", pid)
	return remove(path)
}

// unanswered returns an error unless nobody listens on agent.connect. A server may be there whose processes cannot be seen:
// pgproxy may be in another container. The lock is that server's, which stops when it is gone.
func (a *Agent) checkNoListener(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, a.cfg.Timeout)
	defer cancel()
	conn, err := a.connect(ctx)
	if err == nil {
		closeConn(conn)
	} else if errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ENOENT) {
		return nil
	} else if _, said := errors.AsType[*pgconn.PgError](err); !said { // it hangs, or the agent has no file descriptor left
		return fmt.Errorf("nobody knows whether the server runs whose lock file is there: %w", err)
	}
	return errors.New("a server answers on agent.connect, and none of its processes is seen: pgproxy must see the processes of its host's server")
}

// lockLines returns the lines of a lock file; none when there is no file.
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
