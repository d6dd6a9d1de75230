package agent

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// suspendMark ends the lines of postgresql.auto.conf that suspend archiving.
const suspendMark = " # by pgproxy, until the server has stopped\n"

// suspendWait bounds how long a server may take to load those lines.
const suspendWait = 500 * time.Millisecond

// stopReplaced stops a primary that has been replaced, or may be. PostgreSQL archives its last segment when it shuts down, and
// that may have WAL past the fork. So archiving is suspended first, if the server can be told; keepUnarchived takes care of the rest.
func (a *Agent) stopReplaced(ctx context.Context) error {
	pid, err := postmaster(a.dataDir())
	if err != nil || pid == 0 || !a.archive.enabled.Load() {
		return a.stopHard(ctx)
	}
	lines := "archive_command = ''" + suspendMark
	if a.known.Load().Version >= 150000 {
		lines += "archive_library = ''" + suspendMark
	}
	bounded, cancel := context.WithTimeout(ctx, suspendWait)
	defer cancel()
	if err = a.replaceSuspension(lines); err == nil {
		err = pollUntil(bounded, func() (bool, error) {
			row, err := query(bounded, &a.session, "SHOW archive_command")
			return err == nil && row[0] == "", err
		})
	}
	if err != nil {
		a.log.Warn("the server may archive WAL past the fork while it shuts down", "err", err)
	}
	return errors.Join(a.stopHard(ctx), a.replaceSuspension(""))
}

// replaceSuspension replaces the marked lines of postgresql.auto.conf, and has a running server reload it if that was a change.
func (a *Agent) replaceSuspension(lines string) error {
	path := filepath.Join(a.dataDir(), "postgresql.auto.conf")
	content, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) || err == nil && lines == "" && !strings.Contains(string(content), suspendMark) {
		return nil
	}
	var next strings.Builder
	for line := range strings.Lines(string(content)) {
		if !strings.HasSuffix(line, suspendMark) {
			next.WriteString(strings.TrimSuffix(line, "\n") + "\n")
		}
	}
	if err == nil {
		err = writeFile(path, []byte(next.String()+lines))
	}
	if pid, _ := postmaster(a.dataDir()); err == nil && pid != 0 {
		err = signal(pid, syscall.SIGHUP)
	}
	return err
}
