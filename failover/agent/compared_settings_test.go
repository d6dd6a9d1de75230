package agent

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

func testDigest(text string) string {
	return cluster.Digest(func(text string) []byte { return new(sha256.Sum256([]byte(text)))[:] }, text)
}

// TestDescribe compares a primary with its standby, and checks that no password leaves either.
func TestDescribe(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"archive_mode": "on"}})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	describe := func(h *host) *cluster.ServerConfiguration {
		t.Helper()
		d, err := h.agent.Describe(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	for name, h := range w.hosts {
		h.wait("the agent knows its paths", func(l *cluster.Local) bool { return l.MoreSettings != nil })
		w.exec(name, fmt.Sprintf("ALTER SYSTEM SET archive_command = 'test -d %s/pg_wal'", h.cfg.DataDirectory))
		w.exec(name, "SELECT pg_reload_conf()")
	}
	if got := describe(h1).Settings.Differing(describe(h2).Settings); len(got) > 0 {
		t.Errorf("equal servers differ in %v, want no difference", got)
	}

	// The agent's own session overrides statement_timeout and search_path.
	for _, change := range []string{"statement_timeout = '7s'", "search_path = public", "archive_cleanup_command = 'false hunter2'", "hot_standby_feedback = on", "work_mem = '7MB'"} {
		w.exec("h1", "ALTER SYSTEM SET "+change)
	}
	h1.setHBA(t, "local all all trust\nhost all nobody ::1/128 ldap ldapserver=x ldapbasedn=y ldapbinddn=z ldapbindpasswd=hunter2\nhost all,replication all 127.0.0.1/32 scram-sha-256\n")
	want := []string{"archive_cleanup_command", "hot_standby_feedback", cluster.ServerRules, "search_path", "statement_timeout", "work_mem"}
	if got := describe(h1).Settings.Differing(describe(h2).Settings); !slices.Equal(got, want) {
		t.Errorf("the servers differ in %v, want %v", got, want)
	}
	if text := fmt.Sprint(*describe(h1)); strings.Contains(text, "hunter2") {
		t.Errorf("the description has a password: %s", text)
	}

	w.exec("h1", "CREATE EXTENSION citext; CREATE EXTENSION hstore; CREATE EXTENSION ltree")
	w.exec("h1", "UPDATE pg_extension SET extname = 'gone' WHERE extname = 'hstore'; UPDATE pg_proc SET probin = '$libdir/gone' WHERE proname = 'ltree_in'")
	all := describe(h1).Extensions
	if got, want := fmt.Sprint(all), "[{citext false [citext.control citext.so]} {gone true [hstore.so]} {ltree true [ltree.control ltree.so]}]"; got != want {
		t.Errorf("the extensions are %s, want %s", got, want)
	}
	if got := h1.agent.Local().MissingExtensions; !slices.Equal(got, []string{"gone", "ltree"}) {
		t.Errorf("the report has the missing extensions %v, want gone and ltree", got)
	}
}
