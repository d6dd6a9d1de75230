package pgupgrade

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/libpq"
	"github.com/pgproxy/pgproxy/internal/run"
)

const (
	// privatePort names the socket of a private server. It is pg_upgrade's default.
	privatePort = 50432
	// programTimeout is a last resort. The caller's context normally ends a program long before it.
	programTimeout = 24 * time.Hour
)

// A server is one data directory with the programs and the configuration that belong to it.
type server struct {
	Paths
	h       *Host
	version int
}

// in returns the server in another data directory.
func (s server) in(data string) server {
	s.Data = data
	return s
}

// run runs one of the server's programs. env has further variables.
func (s server) run(ctx context.Context, env []string, program string, args ...string) error {
	err := run.Command{
		Args: append([]string{filepath.Join(s.Bin, program)}, args...), Dir: s.h.Dir, Timeout: programTimeout, EndWithParent: true,
		Env: slices.Concat(s.h.Env, []string{"PGHOST=" + s.h.Dir, fmt.Sprint("PGPORT=", privatePort), "PGUSER=" + s.h.Live.User, sessionVariable(s.h.From)}, env),
	}.Run(ctx)
	if err != nil {
		return fmt.Errorf("%s: %w", program, err)
	}
	return nil
}

// create runs initdb with the properties that pg_upgrade requires to be equal, and adds the old server's
// configuration files.
func (s server) create(ctx context.Context, f *Facts) error {
	args := []string{
		"-D", s.Data, "-U", s.h.Live.User, "--no-sync", "--auth=reject", "--encoding=" + f.Encoding, "--lc-collate=" + f.Collate,
		"--lc-ctype=" + f.Ctype, fmt.Sprint("--wal-segsize=", f.SegmentMB),
	}
	if f.Checksums {
		args = append(args, "--data-checksums")
	} else if s.version >= 18 {
		args = append(args, "--no-data-checksums")
	}
	if err := s.run(ctx, nil, "initdb", args...); err != nil {
		return err
	}
	for _, name := range []string{"postgresql.conf", "pg_hba.conf", "pg_ident.conf"} {
		if err := os.Remove(filepath.Join(s.Data, name)); err != nil {
			return err
		}
	}
	return s.configure()
}

// configure copies the configuration files from the old data directory, and converts them for the new version.
func (s server) configure() error {
	if err := s.h.CopyConfiguration(s.Data); err != nil || s.version == s.h.From {
		return err
	}
	return s.h.ConvertFiles(s.Data)
}

// options returns the options that make the server private, except for those that pg_upgrade adds itself. They also
// keep it from taking the memory and the files of a live server with the same configuration.
func (s server) options() string {
	settings := []string{
		"config_file=" + s.Config, "data_directory=" + s.Data, "external_pid_file=" + filepath.Join(s.h.Dir, "postmaster.pid"),
		"archive_command=", "synchronous_standby_names=", "max_worker_processes=0", "autovacuum=off",
		"shared_buffers=128MB", "huge_pages=off", "logging_collector=off", "log_destination=stderr", "lc_messages=C",
		"default_transaction_read_only=off", "statement_timeout=0",
	}
	if s.version >= 17 { // A login trigger could write to linked files before the agent has recorded that.
		settings = append(settings, "event_triggers=off")
	}
	if s.version >= 15 {
		settings = append(settings, "archive_library=")
	} else {
		settings = append(settings, "stats_temp_directory=pg_stat_tmp")
	}
	return "-c " + strings.Join(settings, " -c ")
}

// while starts the server privately, calls f, and shuts the server down.
func (s server) while(ctx context.Context, f func() error) error {
	log := filepath.Join(s.h.Dir, "server.log")
	if err := os.WriteFile(log, nil, 0o600); err != nil {
		return err
	}
	options := fmt.Sprintf("%s -c listen_addresses= -c unix_socket_directories=%s -p %d", s.options(), s.h.Dir, privatePort)
	wait := fmt.Sprint(int(programTimeout.Seconds()))
	if err := s.run(ctx, nil, "pg_ctl", "start", "-s", "-w", "-t", wait, "-D", s.Data, "-l", log, "-o", options); err != nil {
		if text := errorsIn(log); text != "" {
			err = errors.New(text)
		}
		return fmt.Errorf("PostgreSQL %d does not start: %w", s.version, err)
	}
	if err := f(); err != nil {
		return err // The caller of the Host's method stops the server.
	}
	if err := s.run(ctx, nil, "pg_ctl", "stop", "-s", "-w", "-t", wait, "-D", s.Data, "-m", "fast"); err != nil {
		return fmt.Errorf("PostgreSQL %d has not shut down in order: %w", s.version, err)
	}
	return nil
}

// connection returns the superuser's connection to the running private server.
func (s server) connection() (*pgconn.Config, error) {
	cfg, err := libpq.ParseConfig(fmt.Sprintf("host=%s port=%d dbname=postgres", s.h.Dir, privatePort))
	if err != nil {
		return nil, err
	}
	cfg.User, cfg.RuntimeParams = s.h.Live.User, s.h.Live.RuntimeParams
	return withSession(cfg, s.version), nil
}

// query runs SQL on the running private server, and returns the rows of the last statement.
func (s server) query(ctx context.Context, sql string) ([][]string, error) {
	cfg, err := s.connection()
	if err != nil {
		return nil, err
	}
	return query(ctx, cfg, sql)
}

// errorLine matches the lines of a log that explain a failure. A server logs a wrong setting with the severity LOG.
var errorLine = regexp.MustCompile(`(?m)(?:ERROR:|FATAL:|PANIC:|from TOC entry|LOG:  (?:unrecognized|invalid|syntax error)).*`)

// maxErrorLines limits the lines of a log or a report in an error.
const maxErrorLines = 6

// errorsIn returns the first errors in a log file, or in the logs and reports below a directory.
func errorsIn(root string) string {
	var lines []string
	_ = filepath.WalkDir(root, func(path string, _ fs.DirEntry, _ error) error { // An unreadable file explains nothing.
		switch filepath.Ext(path) {
		case ".log":
			text, _ := os.ReadFile(path)
			lines = append(lines, errorLine.FindAllString(string(text), maxErrorLines)...)
		case ".txt":
			text, _ := os.ReadFile(path)
			lines = append(lines, strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' })...)
		}
		return nil
	})
	return strings.Join(lines[:min(len(lines), maxErrorLines)], "; ")
}
