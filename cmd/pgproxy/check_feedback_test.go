package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestCheckFeedback checks that --servers asks for hot_standby_feedback only on a standby that gets reads.
func TestCheckFeedback(t *testing.T) {
	c := pgtest.StartCluster(t, pgtest.Options{Standbys: 1})
	standby := c.Standbys()[0]
	set := func(name, value string) {
		for _, sql := range []string{fmt.Sprintf("ALTER SYSTEM SET %s = '%s'", name, value), "SELECT pg_reload_conf()"} {
			if err := standby.Exec(t.Context(), "postgres", sql); err != nil {
				t.Fatal(err)
			}
		}
		await.True(t, name+" is "+value, func() bool {
			got, _ := standby.QueryValue(t.Context(), "postgres", "SHOW "+name)
			return got == value
		})
	}
	for _, tt := range []struct {
		feedback, delay, keys, balance string
		want                           int
	}{
		{"off", "0", "", "", 1},
		{"off", "0", ", weight: 0", "", 0},
		{"off", "0", ", weight: 0", "redirects: [{user: reports, to: h2}]", 1},
		{"off", "0", "", `mode: "off"`, 0},
		{"off", "1h", "", "", 0},
		{"on", "0", "", "", 0},
	} {
		set("hot_standby_feedback", tt.feedback)
		set("recovery_min_apply_delay", tt.delay)
		dir := writeFiles(t, map[string]string{
			"monitor": pgtest.Password(pgtest.MonitorUser),
			"pgproxy.yaml": fmt.Sprintf(`backends: [{name: h1, address: %q}, {name: h2, address: %q%s}]
monitor: {user: %s, password_file: monitor}
pcp: {unix_socket: pcp.sock}
balance: {%s}
`, c.Primary().Address(), standby.Address(), tt.keys, pgtest.MonitorUser, tt.balance),
		})
		status, _, stderr := pgproxy(t, "check", "--servers", "--timeout", "1m", "-c", filepath.Join(dir, "pgproxy.yaml"))
		if got := strings.Count(stderr, "hot_standby_feedback is off"); got != tt.want || status != 0 {
			t.Errorf("%+v: got %d warnings and status %d, want %d and 0:\n%s", tt, got, status, tt.want, stderr)
		}
	}
}
