package packages

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
)

// expected is what the checks compare the cluster with. A step changes only what the manual says that it changes.
type expected struct {
	changes  int               // number of calls of changeData
	data     string            // result of readData
	settings map[string]string // result of readSettings
	timeline string            // the primary's timeline at the last change
	shared   []string          // lines that pgproxy config show --yaml must print
	build    string            // Debian's version of the last real minor update, until a major upgrade

	// check resets these fields.
	unloggedLost bool     // The primary has crashed or was restored.
	effects      []string // kinds of problems and notes that the step may cause; see followStatus
}

// until repeats a check until it passes. The limit is shorter than usual, because most failures of a life end with it.
func (l *life) until(what string, check func() error) {
	l.t.Helper()
	var last error
	began := time.Now()
	await.Until(l.t, what, func(context.Context) error {
		err := check()
		last = cmp.Or(err, last)
		return err
	}, await.Every(250*time.Millisecond), await.Limit(100*time.Second))
	if waited := time.Since(began); waited > 10*time.Second {
		l.t.Logf("waited %v until %s, for: %v", waited.Round(time.Second), what, last)
	}
}

// onEach repeats a check on each host until it passes there.
func (l *life) onEach(what string, check func(name string) error) {
	l.t.Helper()
	for _, name := range l.names() {
		l.until(name+" "+what, func() error { return check(name) })
	}
}

// compare is like onEach, for differences with which the life can continue. They fail it at its end.
func (l *life) compare(what string, check func(name string) error) {
	for _, name := range l.names() {
		var last string
		err := await.Poll(l.t.Context(), name+" has the same "+what, func(context.Context) error {
			err := check(name)
			if last = fmt.Sprint(name, err); l.differences[last] != nil {
				return nil
			}
			return err
		}, await.Every(250*time.Millisecond), await.Limit(20*time.Second))
		if err != nil {
			l.differences[last] = fmt.Errorf("after %s: %w", l.step, err)
			l.t.Log(l.differences[last])
		}
	}
}

// check runs after each step. It also proves that the cluster takes, replicates and archives a further change.
func (l *life) check() {
	l.t.Helper()
	l.onEach("has a clean status", l.checkStatus)
	if err := l.checkData(l.primary); err != nil {
		l.t.Fatalf("the primary %s: %v", l.primary, err)
	}
	l.checkUnlogged()
	l.onEach("has the data", l.checkData)
	l.compare("settings", l.checkSettings)
	l.compare("build", l.checkBuild)
	l.compare("files", l.checkFiles)
	l.compare("rules", func(name string) error {
		return errors.Join(l.checkAccess(addressOf(name)+":5432"), l.checkAccess(addressOf(name)+":9999"), l.checkIssued(name))
	})
	l.until("the virtual IP has the rules", func() error { return l.checkAccess(virtualIP + ":9999") })
	l.changeData(virtualIP + ":9999")
	l.awaitArchive()
	l.onEach("has the change", l.checkData)
	l.until("the status is still clean", func() error { return l.checkStatus(l.primary) })
	l.want.unloggedLost, l.want.effects = false, nil
}

// checkStatus returns an error unless a member sees a primary, streaming standbys, and neither a problem nor a note
// other than those that the manual lists for the drawn server. It sets l.primary.
func (l *life) checkStatus(name string) error {
	s, err := l.hosts[name].status()
	notes := slices.DeleteFunc(s.Notes, func(note clusterstatus.Finding) bool { return l.listed(lastingNotes, note.Kind+": "+note.Reason) })
	for _, f := range slices.Concat(s.Trouble, notes) {
		err = errors.Join(err, fmt.Errorf("%+v", f), l.followStatus(f, s.Primary()))
	}
	if err = errors.Join(err, s.Healthy(), s.HasServers(len(l.hosts))); err == nil {
		l.primary = s.Primary()
	}
	return err
}

func (l *life) checkData(name string) error {
	got, err := l.readData(name)
	if err == nil && got != l.want.data {
		err = fmt.Errorf("the data is\n%swant\n%s", got, l.want.data)
	}
	return err
}

func (l *life) timeline() string {
	l.t.Helper()
	return l.mustAsk(l.auditor(l.primary), "SELECT left(pg_walfile_name(pg_current_wal_insert_lsn()), 8)")
}

// checkUnlogged checks that the primary has the last row of the unlogged table. A crash or a promotion empties the table.
func (l *life) checkUnlogged() {
	l.t.Helper()
	if !l.has("unlogged") {
		return
	}
	got, mayBeLost := l.mustAsk(l.auditor(l.primary), "TABLE scratch"), l.want.unloggedLost || l.timeline() != l.want.timeline
	if got != fmt.Sprintln(l.want.changes) && (got != "" || !mayBeLost) {
		l.t.Fatalf("the unlogged table has %q, want the row %d", got, l.want.changes)
	}
}

// settingsQuery returns the settings that do not have their default. It leaves out those that belong to a host or its
// role, and the recovery target, which only a recovery reads.
const settingsQuery = `SELECT name, current_setting(name) FROM pg_settings
	WHERE (source IN ('configuration file', 'command line') AND setting <> boot_val
		OR name IN ('data_directory_mode', 'data_checksums', 'max_connections', 'shared_buffers', 'password_encryption'))
	AND name !~ '^(primary_|recovery_target|synchronous_standby_names|listen_addresses|unix_socket_directories|cluster_name|external_pid_file|stats_temp_directory|data_directory$|(config|hba|ident)_file)'
	AND (name !~ '^ssl_' OR current_setting('ssl')::bool)`

// readSettings returns a server's settings. The paths that differ between the versions have a placeholder.
func (l *life) readSettings(name string) (map[string]string, error) {
	rows, err := l.ask(l.auditor(name), settingsQuery)
	settings := map[string]string{}
	for row := range strings.Lines(l.withoutVersion(rows)) {
		key, value, _ := strings.Cut(strings.TrimSuffix(row, "\n"), "|")
		if l.hasTLS() || key != "ssl_cert_file" && key != "ssl_key_file" { // A host that joins keeps the certificate of Debian's package.
			settings[key] = value
		}
	}
	return settings, err
}

func (l *life) withoutVersion(text string) string {
	return strings.NewReplacer(l.conf, "CONF", fmt.Sprint("/archive/", l.version), "/archive/NN").Replace(text)
}

func (l *life) checkSettings(name string) error {
	got, err := l.readSettings(name)
	if err != nil {
		return err
	}
	both := maps.Clone(got)
	maps.Copy(both, l.want.settings)
	for _, key := range slices.Sorted(maps.Keys(both)) {
		if got[key] != l.want.settings[key] {
			err = errors.Join(err, fmt.Errorf("%s is %q, want %q", key, got[key], l.want.settings[key]))
		}
	}
	return err
}

// checkFiles also checks the shared keys of pgproxy itself.
func (l *life) checkFiles(name string) error {
	script := "check_files"
	for _, line := range l.want.shared {
		script += fmt.Sprintf(`; pgproxy config show --yaml | grep -Eq '%s' || echo 'the shared configuration lacks %[1]s'`, line)
	}
	if out, err := l.hosts[name].try("", l.script(script)); err != nil || out != "" {
		return errors.Join(errors.New(out), err)
	}
	return nil
}

// checkIssued returns an error unless a member has a certificate for the virtual IP from the cluster's CA, if the
// servers had none.
func (l *life) checkIssued(name string) error {
	if l.hasTLS() {
		return nil
	}
	out, err := l.hosts[name].try("", "pgproxy ca >/run/ca.crt && openssl s_client -starttls postgres -connect "+addressOf(name)+
		":9999 -CAfile /run/ca.crt -verify_return_error -verify_ip "+virtualIP)
	if err != nil {
		return fmt.Errorf("verify the certificate: %w: %s", err, out)
	}
	return nil
}

// checkAccess returns an error unless the application is admitted at an address exactly as by the first server.
func (l *life) checkAccess(address string) error {
	good := l.application(address)
	if _, err := l.ask(good, "SELECT 1"); err != nil {
		return err
	}
	refused := []visit{good, good, good}
	refused[0].password, refused[1].database, refused[2].role = "wrong", "postgres", l.superuser
	if good.tls {
		good.tls = false
		refused = append(refused, good)
	}
	for _, v := range refused {
		_, err := l.ask(v, "SELECT 1")
		if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || !strings.HasPrefix(pg.Code, "28") {
			return errors.Join(fmt.Errorf("the login %+v is not refused by a rule", v), err)
		}
	}
	return nil
}

func (l *life) archives() bool { return l.has("cp") || l.has("pgbackrest") }

// awaitArchive waits until the archive has the segment with the primary's last commit.
func (l *life) awaitArchive() {
	l.t.Helper()
	if !l.archives() {
		return
	}
	query := "SELECT pg_walfile_name(pg_switch_wal() - 1)"
	if l.version < 17 { // These versions name the previous segment at a boundary, and 13 lacks the operator.
		query = "SELECT pg_walfile_name(pg_switch_wal())"
	}
	segment := strings.TrimSpace(l.mustAsk(l.auditor(l.primary), query))
	pattern := fmt.Sprintf("/nfs/archive/%d/%s", l.version, segment)
	if l.has("pgbackrest") {
		pattern = fmt.Sprintf("/nfs/pgbackrest/archive/main/%d-*/*/%s-*.lz4", l.version, segment)
	}
	l.until("the archive has "+pattern, func() error {
		found, err := filepath.Glob(l.disks.outside(l.disks.dir + pattern))
		return errors.Join(err, await.Equal(len(found), 1))
	})
}
