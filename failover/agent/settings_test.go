package agent

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// nextShared returns the next revision of the shared configuration. A change without "=" removes a setting.
func (w *world) nextShared(changes ...string) *cluster.Shared {
	revision, values := w.log.State().Shared.Current()
	next := &cluster.Shared{Revision: revision + 1, Values: map[string]string{}}
	maps.Copy(next.Values, values)
	for _, change := range changes {
		key, value, set := strings.Cut(cluster.PostgresPrefix+change, "=")
		if next.Values[key], next.Changed = value, append(next.Changed, key); !set {
			delete(next.Values, key)
		}
	}
	return next
}

// share commits changes, and waits until the agents of the hosts have handled them.
func (w *world) share(hosts []*host, changes ...string) {
	w.t.Helper()
	w.do(cluster.Command{Kind: cluster.KindFormat, Format: cluster.Format})
	doc := w.nextShared(changes...)
	w.do(cluster.Command{Kind: cluster.KindShare, Shared: doc})
	for _, h := range hosts {
		h.wait("the revision is applied", func(l *cluster.Local) bool { return l.Shared.Revision == doc.Revision })
	}
}

func (h *host) expectShared(rejected string, settings ...string) {
	h.w.t.Helper()
	if got := fmt.Sprint(h.agent.Local().Shared.Rejected); got != "["+rejected+"]" {
		h.w.t.Errorf("%s has rejected %s, want [%s]", h.name, got, rejected)
	}
	for _, s := range settings {
		name, want, _ := strings.Cut(s, "=")
		if got := h.w.value(h.name, "SHOW "+name); got != want {
			h.w.t.Errorf("%s is %q on %s, want %q", name, got, h.name, want)
		}
	}
}

// crashAndRestart kills the agent and the server, calls meanwhile, and waits until a new agent has started the server.
func (h *host) crashAndRestart(meanwhile func()) {
	h.w.t.Helper()
	h.stop()
	if err := datadir.KillAll(h.w.t.Context(), h.cfg.DataDirectory); err != nil {
		h.w.t.Fatal(err)
	}
	meanwhile()
	h.run()
	h.wait("the server runs with the current revision", func(l *cluster.Local) bool {
		return l.Shared.Revision == h.w.log.State().Shared.Revision
	})
}

func TestSharedSettings(t *testing.T) {
	w := newWorld(t, pgtest.Options{})
	h := w.hosts["h1"]
	only := []*host{h}
	w.exec("h1", "ALTER SYSTEM SET work_mem = '5MB'")
	w.share(only, "work_mem=9MB", `search_path="$user", Public,"A,b"`, "auto_explain.log_min_duration=7s")
	h.expectShared("", "work_mem=9MB", `search_path="$user", public, "A,b"`)

	w.exec("h1", "ALTER SYSTEM SET work_mem = '6MB'")
	h.waitTrue("SELECT setting = '9MB' FROM pg_file_settings WHERE name = 'work_mem' AND applied")

	for change, want := range map[string]string{
		"work_mem=x":                       `invalid value for parameter "work_mem": "x"`,
		"wrok_mem=1":                       `unrecognized configuration parameter "wrok_mem"`,
		"session_preload_libraries=nosuch": `logins fail with the new values: could not access file "nosuch"`,
		"work_mem=10MB":                    "<nil>",
		"max_files_per_process=900":        "<nil>",
	} {
		if got := fmt.Sprint(h.agent.TryShared(t.Context(), w.nextShared(change))); !strings.HasPrefix(got, want) {
			t.Errorf("TryShared(%s) = %s, want %s", change, got, want)
		}
	}
	h.expectShared("", "work_mem=9MB", "session_preload_libraries=")
	if row, err := query.Row(t.Context(), h.agent.server.Conn, settingsQuery); err != nil || row[0] != "" {
		t.Errorf("after the trials, the pending settings are %q, %v; want none", row, err)
	}

	w.share(only, "session_preload_libraries=nosuch", "work_mem=11MB")
	h.expectShared("the server refuses logins with the shared value of session_preload_libraries", "work_mem=11MB")
	w.share(only, "session_preload_libraries=", "work_mem")
	h.expectShared("", "work_mem=5MB", "session_preload_libraries=")

	// The agent is killed in the middle of a change that prevents its own login.
	h.stop()
	path := h.agent.files.path("shared_settings.json")
	record, err := disk.ReadJSON[map[string]any](path)
	if record == nil {
		t.Fatalf("read the record: %v, %v", record, err)
	}
	(*record)["unverified"] = autoconf.Reset("local_preload_libraries")
	if err := disk.WriteJSON(path, record); err != nil {
		t.Fatal(err)
	}
	w.exec("h1", "ALTER SYSTEM SET local_preload_libraries = nosuch")
	w.exec("h1", "SELECT pg_reload_conf()")
	h.run()
	w.share(only, "work_mem=12MB")
	h.expectShared("", "work_mem=12MB", "local_preload_libraries=")

	h.crashAndRestart(func() { w.share(nil, "shared_preload_libraries=pg_stat_statements,auto_explain") })
	h.expectShared("", "shared_preload_libraries=pg_stat_statements,auto_explain", "auto_explain.log_min_duration=7s")
}

// TestSharedSettingPreventsStart checks that a primary returns after a crash, whichever fatal value waits for it.
func TestSharedSettingPreventsStart(t *testing.T) {
	pgtest.Long(t)
	w := newWorld(t, pgtest.Options{})
	h := w.hosts["h1"]
	for i, fatal := range []string{"wal_level=minimal", "max_connections=2", "ssl=on ssl_cert_file=nosuch", "shared_preload_libraries=nosuch"} {
		harmless, names := fmt.Sprintf("work_mem=%dMB", 10+i), []string(nil)
		for change := range strings.FieldsSeq(fatal) {
			name, _, _ := strings.Cut(change, "=")
			names = append(names, name)
		}
		w.share([]*host{h}, append(strings.Fields(fatal), harmless)...)
		h.crashAndRestart(func() {})
		h.expectShared("the server does not start with the shared value of "+strings.Join(names, " or "), harmless)
		w.share([]*host{h}, names...)
		h.expectShared("")
	}
}

// TestFallbackForgetsUnsetValue checks that a value that a failed start brings back leaves again with the fatal one.
func TestFallbackForgetsUnsetValue(t *testing.T) {
	pgtest.Long(t)
	w := newWorld(t, pgtest.Options{})
	h := w.hosts["h1"]
	only := []*host{h}
	w.share(only, "max_files_per_process=900")
	h.crashAndRestart(func() {})
	w.share(only, "max_files_per_process")
	w.share(only, "wal_level=minimal")
	h.crashAndRestart(func() {})
	h.expectShared("the server does not start with the shared value of max_files_per_process or wal_level", "max_files_per_process=900")
	w.share(only, "wal_level")
	h.crashAndRestart(func() {})
	h.expectShared("", "max_files_per_process=1000")
}
