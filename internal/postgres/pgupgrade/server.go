package pgupgrade

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/host/run"
	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/text/conceal"
	"github.com/pgproxy/pgproxy/internal/text/shellquote"
)

const (
	// privatePort names the socket of a private server. It is pg_upgrade's default.
	privatePort = 50432
	// programTimeout is a last resort. The caller's context normally ends a program long before it.
	programTimeout = 24 * time.Hour
)

// small are the options that keep a server from taking the memory and the log files of a live server with the same
// configuration. Only the test starts of a conversion run without them.
var small = []string{"--shared_buffers=128MB", "--huge_pages=off", "--logging_collector=off", "--log_destination=stderr"}

// A server is one data directory with the programs and the configuration that belong to it.
type server struct {
	Paths
	h       *Host
	version int
}

// in returns the server in another data directory.
func (s server) in(data string) server {
	if s.ConfigDirectory() == "" {
		s.Config = filepath.Join(data, filepath.Base(s.Config))
	}
	s.Data = data
	return s
}

// command returns the command for one of the server's programs. The program connects to the private server by default.
func (s server) command(program string, args ...string) run.Command {
	// pg_upgrade connects to both versions, so the session has the settings that the old one knows.
	env := []string{"PGHOST=" + s.h.Dir, fmt.Sprint("PGPORT=", privatePort), "PGUSER=" + s.h.Live.User, sessionVariable(s.h.From)}
	return run.Command{
		Args: append([]string{filepath.Join(s.Bin, program)}, args...), Dir: s.h.Dir, Timeout: programTimeout, EndWithParent: true,
		Env: append(s.h.RewriteAll(s.h.Env), env...), PublicArgs: true, Secrets: s.secrets(),
	}
}

// secrets returns the values that no error may repeat.
func (s server) secrets() []string { return pgconf.Secrets(s.settings(), s.h.Options...) }

// run runs one of the server's programs.
func (s server) run(ctx context.Context, program string, args ...string) error {
	if err := s.command(program, args...).Run(ctx); err != nil {
		return fmt.Errorf("%s: %w", program, err)
	}
	return nil
}

// create runs initdb with the properties of the old server, and adds that server's configuration files. wal is the
// target of pg_wal, or "" if that is no symbolic link.
func (s server) create(ctx context.Context, f *Facts, wal string) error {
	args := []string{
		"-D", s.Data, "-U", s.h.Live.User, "--no-sync", "--auth=reject", "--encoding=" + f.Encoding, "--lc-collate=" + f.Collate,
		"--lc-ctype=" + f.Ctype, fmt.Sprint("--wal-segsize=", f.SegmentMB),
	}
	if f.Checksums {
		args = append(args, "--data-checksums")
	} else if s.version >= 18 {
		args = append(args, "--no-data-checksums")
	}
	if f.GroupAccess {
		args = append(args, "--allow-group-access")
	}
	if wal != "" {
		args = append(args, "--waldir="+wal)
	}
	if err := s.run(ctx, "initdb", args...); err != nil {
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
	if err := s.h.ConvertFiles(s.Data); err != nil {
		return err
	}
	return s.checkConverted()
}

// settings returns the settings in the server's files.
func (s server) settings() map[string]string {
	all, _ := pgconf.Read(s.Config, filepath.Join(s.Data, "postgresql.auto.conf")) // The server reports an error itself.
	return all
}

// checkConverted returns an error if a setting that the plan changes comes from a place that ConvertFiles does not reach.
func (s server) checkConverted() (err error) {
	settings := s.settings()
	for _, name := range slices.Concat([]string{"data_directory"}, slices.Sorted(maps.Keys(s.h.Set)), s.h.Unset) {
		value, present := settings[name]
		want, set := s.h.Set[name]
		onCommandLine := slices.ContainsFunc(s.h.Options, func(word string) bool {
			word = strings.TrimPrefix(strings.TrimPrefix(strings.ToLower(word), "--"), "-c")
			return strings.HasPrefix(strings.ReplaceAll(word, "-", "_"), name+"=")
		})
		switch {
		case name == "data_directory" && (!present || filepath.Clean(value) == s.h.New.Data):
		case onCommandLine:
			err = errors.Join(err, fmt.Errorf("the upgrade cannot change %s on the server's command line; move it to postgresql.conf, and restart the server", name))
		case present != set || set && value != want && value != s.h.Rewrite(want):
			err = errors.Join(err, fmt.Errorf("the upgrade cannot change %s in a symbolic link or in a file that is included from elsewhere; "+
				"make %s a regular file that has the setting, and run pgproxy upgrade prepare again", name, s.h.Old.Config))
		}
	}
	return err
}

// options returns the options of the private server for a shell, followed by more.
func (s server) options(more ...string) string {
	words := s.h.Options
	if s.version == s.h.To {
		words = s.relocated(s.h.RewriteAll(words))
	}
	words = slices.Concat(words, []string{
		"--config_file=" + s.Config, "--data_directory=" + s.Data, "--external_pid_file=" + filepath.Join(s.h.Dir, "postmaster.pid"),
		fmt.Sprint("--port=", privatePort), "--listen_addresses=", "--unix_socket_directories=" + s.h.Dir,
		"--archive_command=", "--synchronous_standby_names=", "--max_worker_processes=0", "--autovacuum=off",
		"--lc_messages=C", "--restart_after_crash=on",
	}, more)
	if s.version >= 17 {
		words = append(words, "--event_triggers=off", "--transaction_timeout=0")
	}
	if s.version >= 15 {
		words = append(words, "--archive_library=")
	} else {
		words = append(words, "--stats_temp_directory=pg_stat_tmp")
	}
	for i, word := range words {
		words[i] = shellquote.Word(word)
	}
	return strings.Join(words, " ")
}

// relocated returns options that name the server's own files instead of those in the new data directory, which does not
// exist before the commit. They cover the configuration files and the given options of the host.
func (s server) relocated(host []string) (words []string) {
	settings := s.settings()
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		if within(settings[name], s.h.New.Data) {
			words = append(words, "--"+name+"="+settings[name])
		}
	}
	words = append(words, host...)
	for i, word := range words {
		words[i] = replacePath(word, s.h.New.Data, s.Data)
	}
	return words
}

// while starts the server privately with further options, calls f unless that is nil, and shuts the server down.
func (s server) while(ctx context.Context, options []string, f func() error) error {
	log := filepath.Join(s.h.Dir, "server.log")
	if err := os.WriteFile(log, nil, 0o600); err != nil {
		return err
	}
	wait := fmt.Sprint(int(programTimeout.Seconds()))
	if err := s.run(ctx, "pg_ctl", "start", "-s", "-w", "-t", wait, "-D", s.Data, "-l", log, "-o", s.options(options...)); err != nil {
		if text := errorsIn(conceal.In(readText(log), s.secrets()...)); text != "" {
			err = errors.New(text)
		}
		return fmt.Errorf("PostgreSQL %d does not start: %w", s.version, err)
	}
	if f != nil {
		if err := f(); err != nil {
			return err // The caller of the Host's method stops the server.
		}
	}
	if err := s.run(ctx, "pg_ctl", "stop", "-s", "-w", "-t", wait, "-D", s.Data, "-m", "fast"); err != nil {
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
