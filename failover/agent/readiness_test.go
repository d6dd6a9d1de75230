package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestHiddenDamage damages a running server in ways that its open sessions do not notice.
func TestHiddenDamage(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"wal_log_hints": "on", "include_if_exists": "absent.conf"}}, "h1")
	h1 := w.hosts["h1"]
	h1.wait("the primary", func(l *cluster.Local) bool { return l.Server == cluster.ServerPrimary && h1.agent.HBAFile() != "" })
	inData := func(name string) string { return filepath.Join(h1.cfg.DataDirectory, name) }
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	edit := func(name string, change func(string) string) func() {
		before, err := os.ReadFile(inData(name))
		must(err)
		must(os.WriteFile(inData(name), []byte(change(string(before))), 0o600))
		return func() { must(os.WriteFile(inData(name), before, 0o600)) }
	}
	set := func(line string) func() func() {
		return func() func() {
			return edit("postgresql.auto.conf", func(old string) string { return old + line + "\n" })
		}
	}
	reload := func() {
		_, err := h1.agent.server.Conn.Run(t.Context(), "SELECT pg_reload_conf()")
		must(err)
	}
	awaitDefect := func(want string, blocks cluster.Ability) {
		t.Helper()
		await.Until(t, "the defect "+want, func(ctx context.Context) error {
			got, err := h1.agent.Defects(ctx)
			matches := func(d cluster.Defect) bool { return d.Blocks == blocks && strings.Contains(d.String(), want) }
			if clean := err == nil && len(got) == 0; clean == (want == "") && (clean || slices.ContainsFunc(got, matches)) {
				return nil
			}
			return errors.Join(fmt.Errorf("got the defects %#v", got), err)
		}, await.Limit(30*time.Second))
	}
	awaitDefect("", 0)
	logBefore, err := os.ReadFile(h1.cfg.LogFile)
	must(err)
	awaitDefect("", 0)
	if log, _ := os.ReadFile(h1.cfg.LogFile); len(log) != len(logBefore) {
		t.Errorf("a check has logged %q, want nothing", log[len(logBefore):])
	}
	for _, c := range []struct {
		damage func() (repair func())
		want   string
		blocks cluster.Ability
	}{
		{set("listen_addresses = ''"), `listen_addresses would be "" after a restart`, cluster.CanStart},
		{set("wal_level = minimal"), "max_wal_senders", cluster.CanStart},
		{set("work_mem = 'much'"), "work_mem", cluster.AllAbilities},
		{set("shared_preload_libraries = 'absent'"), "correct shared_preload_libraries", cluster.CanStart},
		{set(`session_preload_libraries = '"auto_explain,plpgsql"'`), "names auto_explain,plpgsql", cluster.CanStart | cluster.CanLead},
		{func() func() {
			return edit("pg_hba.conf", func(old string) string { return old + "host all @admins.txt all trust\n" })
		}, "admins.txt", cluster.CanStart},
		{func() func() {
			return edit("pg_hba.conf", func(old string) string { return old + "host all all all md5 secret\n" })
		}, "not in name=value format; correct", cluster.CanStart},
		{set("local_preload_libraries = absent"), "local_preload_libraries names absent", cluster.CanStart | cluster.CanLead},
		{set("logging_collector = on\nlog_filename = '%Y/server.log'"), "log_filename names the directory %Y", cluster.CanStart},
		{set(`unix_socket_directories = '"` + filepath.Dir(h1.cfg.DataDirectory) + `,/tmp"'`), "unix_socket_directories would lack", cluster.CanStart},
		{func() func() {
			return edit("pg_hba.conf", func(old string) string { return "host all app all reject\n" + old })
		}, "pgproxy cannot judge its rules", 0},
		{func() func() {
			must(os.MkdirAll(inData("log"), 0o700))
			must(os.WriteFile(inData("log/old.tar.gz"), nil, 0))
			return func() { must(os.RemoveAll(inData("log"))) }
		}, "cannot read " + inData("log/old.tar.gz"), cluster.CanLead},
		{set("unix_socket_directories = '/proc/absent'"), "cannot write into /proc/absent", cluster.CanStart},
		{func() func() {
			return edit("pg_hba.conf", func(old string) string { return "host replication all all reject\n" + old })
		}, "would refuse the role repl from 127.0.0.1", cluster.AllAbilities},
		{func() func() {
			undo := edit("pg_hba.conf", func(old string) string { return "local all postgres reject\nhost all postgres all reject\n" + old })
			reload()
			return func() { undo(); reload() }
		}, "the agent cannot log in to its server", cluster.AllAbilities},
		{func() func() {
			w.exec("h1", "ALTER ROLE repl PASSWORD 'other'")
			return func() { w.exec("h1", "ALTER ROLE repl PASSWORD '"+pgtest.Password(pgtest.ReplUser)+"'") }
		}, `\password repl`, cluster.CanFollow},
		{func() func() {
			must(os.Chmod(h1.cfg.DataDirectory, 0o755))
			return func() { must(os.Chmod(h1.cfg.DataDirectory, 0o700)) }
		}, "chmod 700", cluster.CanStart},
		{func() func() {
			must(os.Remove(inData("pg_twophase")))
			return func() { must(os.Mkdir(inData("pg_twophase"), 0o700)) }
		}, "pg_twophase is missing", cluster.CanStart},
	} {
		repair := c.damage()
		awaitDefect(c.want, c.blocks)
		if _, err := h1.agent.CheckRestart(t.Context()); err == nil && c.blocks&cluster.CanStart != 0 {
			t.Errorf("with %q, CheckRestart has no error, want one", c.want)
		}
		repair()
		awaitDefect("", 0)
	}
	// The other hosts' real logins judge the rules in effect, even if the file is touched later.
	edit("pg_hba.conf", func(old string) string { return "host replication all all reject\n" + old })
	reload()
	awaitDefect("", 0)
	edit("pg_hba.conf", func(old string) string { return old + "# a comment\n" })
	if got, err := h1.agent.Defects(t.Context()); err != nil || len(got) > 0 {
		t.Errorf("after a comment was added to pg_hba.conf, the defects are %v (%v), want none", got, err)
	}
	// The agent's periodic queries have run by now, and would have logged the absent file of include_if_exists.
	if log, err := os.ReadFile(h1.cfg.LogFile); err != nil || strings.Contains(string(log), "pg_file_settings") {
		t.Errorf("the server log is (%v)\n%s\nwant no line from a query of pg_file_settings", err, log)
	}
}
