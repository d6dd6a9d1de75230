package setup

import "testing"

func TestWhyKeepMaxConnections(t *testing.T) {
	for _, test := range []struct {
		listen, configured, fixed string
		standbys                  bool
		want                      string
	}{
		{"localhost", "100", "port", false, ""},
		{"localhost", "122", "port", false, "a change to 122 already waits for a restart"},
		{"localhost", "100", "max_connections", false, "the server's command line sets it"},
		{"localhost", "100", "port", true, "the server's standbys need the higher value first"},
		{"*", "100", "port", false, "that would need a restart"},
	} {
		found := serverState{Fixed: []string{test.fixed}, Settings: map[string]string{
			"max_connections": "100", "listen_addresses": test.listen, "wal_level": "replica", "hot_standby": "on",
			"max_wal_senders": "10", "max_replication_slots": "10", "data_checksums": "on",
		}}
		if got := whyKeepMaxConnections(found, test.configured, test.standbys); got != test.want {
			t.Errorf("whyKeepMaxConnections(%+v) = %q, want %q", test, got, test.want)
		}
	}
}
