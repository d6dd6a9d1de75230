package importer

import "testing"

func TestUserTimeout(t *testing.T) {
	for _, c := range []struct{ ini, idle, interval, count, note string }{
		{"tcp_user_timeout = 30000", "15s", "5s", "3", ""},
		{"tcp_user_timeout = 12500", "7s", "2s", "3", ""},
		{"tcp_keepidle = 10\ntcp_user_timeout = 30000\ntcp_keepintvl = 4\ntcp_keepcnt = 99", "10s", "4s", "5", ""},
		{"tcp_user_timeout = 30000\ntcp_keepidle = 7200\ntcp_keepintvl = 75", "15s", "5s", "3", ""},
		{"tcp_user_timeout = 360000\ntcp_keepintvl = 1", "3m", "1m", "3", ""},
		{"tcp_user_timeout = 500", "1s", "1s", "1", "add up to 2s instead"},
		{"tcp_user_timeout = 0\ntcp_keepidle = 7\ntcp_keepintvl = 8\ntcp_keepcnt = 9", "7s", "8s", "9", ""},
	} {
		result := readBouncer(t, "a =\n[pgbouncer]\n"+c.ini, "")
		wantLines(t, result, configFile, "idle: "+c.idle, "interval: "+c.interval, "count: "+c.count)
		if c.note != "" && !hasNote(result, Unsupported, c.note) {
			t.Errorf("%q: the notes are %v, want one with %q", c.ini, result.Notes, c.note)
		}
	}
}
