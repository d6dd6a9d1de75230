package agent

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/text/shellquote"
)

var preloaded = flag.String("preload", "pg_stat_statements,pg_prewarm,auto_explain", "the `libraries` that TestTrialStart preloads")

// TestTrialStart checks that a trial start gives the verdict of a real start, and leaves the running server alone.
func TestTrialStart(t *testing.T) {
	outside := t.TempDir()
	pidFile := filepath.Join(outside, "external.pid")
	w := newWorld(t, pgtest.Options{Settings: map[string]string{
		"shared_preload_libraries": *preloaded, "external_pid_file": pidFile, "logging_collector": "on", "log_directory": outside,
		"log_filename": "%H%M%S.log", "wal_log_hints": "on", "timescaledb.telemetry_level": "off", "cron.launch_active_jobs": "off",
	}})
	h1 := w.hosts["h1"]
	h1.waitLayoutSaved()
	shell := func(command string) {
		t.Helper()
		if err := local.RunShell(t.Context(), command, h1.cfg.DataDirectory, nil, time.Minute); err != nil {
			t.Fatal(err)
		}
	}
	// state describes the files outside the data directory, and those of the running server that a start writes.
	state := func() (text string) {
		paths, _ := filepath.Glob(filepath.Join(outside, "*"))
		for _, name := range []string{"postmaster.pid", "postmaster.opts", "current_logfiles", "pg_stat_tmp/pgss_query_texts.stat"} {
			paths = append(paths, filepath.Join(h1.cfg.DataDirectory, name))
		}
		for _, path := range paths {
			content, err := os.ReadFile(path)
			if filepath.Ext(path) == ".log" || filepath.Ext(path) == ".stat" { // The server appends to these.
				content = content[:min(len(content), 20)]
			}
			text += fmt.Sprintf("%s: %q %v\n", path, content, err)
		}
		return text
	}
	before := state()
	const renew = "openssl req -x509 -subj /CN=db -newkey rsa:2048 -out server.crt "
	shell("cp postgresql.auto.conf original; " + renew + "-nodes -keyout server.key; cp server.key good.key; cp server.crt good.crt; echo secret >phrase")
	shell(`printf '#!/bin/sh\ncat phrase\n' >plain.sh; install -m 700 plain.sh phrase.sh; cp -p phrase.sh ../outside.sh`)
	const encrypt = renew + "-passout pass:secret -keyout server.key"
	for _, c := range []struct{ settings, command, want string }{
		{"", "", ""},
		{`shared_preload_libraries = '"pg_stat_statements,auto_explain"'`, "", `"pg_stat_statements,auto_explain"`},
		{"shared_preload_libraries = './broken.so'", "echo text >broken.so", "could not load library"},
		{"ssl_ciphers = 'TLS_AES_256_GCM_SHA384'", "", "cipher"},
		{"superuser_reserved_connections = 5000", "", "superuser_reserved_connections"},
		{"unix_socket_group = root", "", "could not set group"},
		{"ssl_ca_file = 'absent.crt'", "", filepath.Join(h1.agent.server.DataDir(), "absent.crt")},
		{"", "chmod 640 server.key", "has group or world access"},
		{"", renew + "-nodes -keyout other.key", "private key"},
		{"", encrypt, "server.key"},
		{"ssl_passphrase_command = 'cat phrase'", encrypt, ""},
		{`ssl_passphrase_command = './phrase.sh "%p"'`, encrypt, ""},
		{"ssl_passphrase_command = 'true | ./phrase.sh'", encrypt, ""},
		{`ssl_passphrase_command = '"../outside.sh"'`, encrypt, ""},
		{"ssl_passphrase_command = './plain.sh'", encrypt, "Permission denied"},
		{"ssl_passphrase_command = 'true | ./plain.sh'", encrypt, "Permission denied"},
		{"ssl_passphrase_command = 'sleep 600'", encrypt, "has not ended within"},
	} {
		shell("rm server.key; cp good.key server.key; cp good.crt server.crt; { cat original; echo ssl = on; echo " + shellquote.Word(c.settings) +
			"; } >postgresql.auto.conf; " + c.command)
		if _, err := h1.agent.CheckRestart(t.Context()); (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("with %q and %q, CheckRestart = %v, want %q", c.settings, c.command, err, c.want)
		}
	}
	if after := state(); after != before {
		t.Errorf("after the trials, the files are\n%swant\n%s", after, before)
	}
	h1.stop()
	if scratch := h1.agent.server.StateFile("trial"); disk.Exists(scratch) {
		t.Errorf("%s is left, want it removed", scratch)
	}
	h1.cfg.TrialStart = false
	h1.run()
	h1.waitLayoutSaved()
	if _, err := h1.agent.CheckRestart(t.Context()); err != nil {
		t.Errorf("without agent.trial_start, CheckRestart = %v, want nil", err)
	}
}

// TestTrialFollowsItsInputs counts the trials of checks that nobody has asked for.
func TestTrialFollowsItsInputs(t *testing.T) {
	w := newWorld(t, pgtest.Options{}, "none")
	h1, counter := w.hosts["h1"], filepath.Join(t.TempDir(), "trials")
	h1.replaceProgram(t, "postgres", `case "$*" in *data_directory=*) echo >>`+counter+`; esac; exec `+filepath.Join(h1.cfg.BinDirectory, "postgres")+` "$@"`+"\n")
	h1.run()
	h1.waitLayoutSaved()
	trials := func() int {
		h1.agent.Lacks(t.Context())
		content, _ := os.ReadFile(counter)
		return len(content)
	}
	first := trials()
	if again := trials(); first == 0 || again != first {
		t.Errorf("two checks have left the count of trials at %d and %d, want the same positive number", first, again)
	}
	w.exec("h1", "ALTER SYSTEM SET work_mem = '5MB'")
	if got := trials(); got != first+1 {
		t.Errorf("after a change, there have been %d trials, want %d", got, first+1)
	}
}

// TestTrialWithStartCommand checks that a failed trial is only a note until one has succeeded.
func TestTrialWithStartCommand(t *testing.T) {
	w := newWorld(t, pgtest.Options{}, "none")
	h1 := w.hosts["h1"]
	h1.cfg.StartCommand, h1.cfg.StopCommand = "false", "false"
	w.exec("h1", "ALTER SYSTEM SET unix_socket_group = root")
	h1.run()
	h1.waitLayoutSaved()
	for _, step := range []struct {
		group         string
		named, blocks bool
	}{{"root", true, false}, {"", false, false}, {"root", true, true}} {
		w.exec("h1", "ALTER SYSTEM SET unix_socket_group = '"+step.group+"'")
		got, err := h1.agent.Defects(t.Context())
		i := slices.IndexFunc(got, func(d cluster.Defect) bool { return strings.Contains(d.Text, "trial start") })
		if err != nil || i >= 0 != step.named || i >= 0 && got[i].Blocks != 0 != step.blocks {
			t.Errorf("the defects are %#v (%v), want %+v", got, err, step)
		}
	}
}

// TestTrialStartWithIOUring gives the trial too few descriptors for io_uring. That is a defect only if the server would
// inherit the limit, and it must not hide another defect.
func TestTrialStartWithIOUring(t *testing.T) {
	pgtest.Since(t, 18)
	w := newWorld(t, pgtest.Options{Settings: map[string]string{"max_connections": "200", "io_method": "io_uring"}}, "none")
	h1 := w.hosts["h1"]
	h1.replaceProgram(t, "postgres", "ulimit -n 128; exec "+filepath.Join(h1.cfg.BinDirectory, "postgres")+` "$@"`+"\n")
	h1.run()
	h1.waitLayoutSaved()
	if _, err := h1.agent.CheckRestart(t.Context()); err == nil || !strings.Contains(err.Error(), "Too many open files") {
		t.Errorf("in a member with the low limit, CheckRestart = %v, want too many open files", err)
	}
	for _, step := range []struct{ group, want string }{{"", ""}, {"root", "could not set group"}} {
		w.exec("h1", "ALTER SYSTEM SET unix_socket_group = '"+step.group+"'")
		texts, err := Missing(t.Context(), h1.cfg, "h1", h1.agent.deps.Password, Servers{}, Bounds{})
		got := strings.Join(slices.DeleteFunc(texts, func(text string) bool { return !strings.Contains(text, "trial start") }), "; ")
		if err != nil || (got == "") != (step.want == "") || !strings.Contains(got, step.want) {
			t.Errorf("in a shell with the low limit, the trial reports %q (%v), want %q", got, err, step.want)
		}
	}
}

// TestLoginWithLibpq gives libpq an option that pgproxy's driver ignores.
func TestLoginWithLibpq(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "none")
	h1 := w.hosts["h1"]
	h1.cfg.Replication.Options = "ssl_min_protocol_version=TLSv9"
	h1.run()
	h1.waitLayoutSaved()
	got, err := h1.agent.Defects(t.Context())
	if !slices.ContainsFunc(got, func(d cluster.Defect) bool {
		return d.Prevents(cluster.CanFollow, "h2") && strings.Contains(d.Text, "TLSv9")
	}) {
		t.Errorf("the defects are %v (%v), want libpq's message about TLSv9", got, err)
	}
}

// TestPromotionSurvivesEndCommand promotes standbys whose recovery_end_command is missing or hangs.
func TestPromotionSurvivesEndCommand(t *testing.T) {
	for name, command := range map[string]string{"missing": "/absent/hook '%r'", "hangs": "while test -e postmaster.pid; do sleep 1; done"} {
		t.Run(name, func(t *testing.T) {
			if name == "hangs" {
				pgtest.Long(t)
			}
			w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"recovery_end_command": command}}, "h2")
			h2 := w.hosts["h2"]
			h2.waitStreaming("h1")
			pid := postmasterOf(t, h2.server.DataDir)
			if err := w.hosts["h1"].server.Kill(t.Context()); err != nil {
				t.Fatal(err)
			}
			w.failover("h2")
			if now := postmasterOf(t, h2.server.DataDir); now != pid {
				t.Errorf("the postmaster is %d after the promotion, want still %d", now, pid)
			}
			h2.waitTrue("SELECT current_setting('recovery_end_command') = " + sqlquote.Literal(command))
		})
	}
}

// TestStepFailsTwice lets the first step of a failover fail, because postgresql.auto.conf cannot be replaced.
func TestStepFailsTwice(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "h2")
	h2 := w.hosts["h2"]
	h2.waitStreaming("h1")
	if err := os.Chmod(h2.server.DataDir, 0o500); err != nil {
		t.Fatal(err)
	}
	w.do(cluster.Command{Kind: cluster.KindBegin, Operation: cluster.Failover, Backend: "h1"})
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhaseDetach})
	h2.wait("the step's error", func(l *cluster.Local) bool { return strings.Contains(l.Failing, "detach") })
	if err := os.Chmod(h2.server.DataDir, 0o700); err != nil {
		t.Fatal(err)
	}
	h2.wait("no error after the repair", func(l *cluster.Local) bool { return l.Detached && l.Failing == "" })
}

// TestTrialUsesOptionsOfPgCtl edits the file of a Debian cluster that only a start reads.
func TestTrialUsesOptionsOfPgCtl(t *testing.T) {
	h1 := newWorld(t, pgtest.Options{}, "none").hosts["h1"]
	h1.cfg.ConfigFile = filepath.Join(h1.cfg.DataDirectory, "postgresql.conf")
	h1.run()
	h1.waitLayoutSaved()
	for options, want := range map[string]string{
		"-c -o --work_mem=5MB":      "",
		"-o --log_conections=on":    "log_conections",
		`-o "-c log_statement=all"`: "pg_ctl.conf",
	} {
		if err := os.WriteFile(filepath.Join(h1.cfg.DataDirectory, "pg_ctl.conf"), []byte("pg_ctl_options = '"+options+"'\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := h1.agent.CheckRestart(t.Context()); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("with %s, CheckRestart = %v, want %q", options, err, want)
		}
	}
}
