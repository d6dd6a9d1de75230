package importer

import (
	"fmt"
	"strings"
	"testing"
)

func TestHeartbeatDestinations(t *testing.T) {
	const (
		current = "hostname0 = 'a'\nhostname1 = 'b'\nwd_port1 = 9001\n"
		earlier = "wd_hostname = 'b'\nother_pgpool_hostname0 = 'a'\n"
	)
	for _, c := range []struct{ text, addresses, note string }{
		{current + "heartbeat_hostname0 = 'a'\nheartbeat_hostname1 = 'B'\n", "[a:9000] [b:9001]", ""},
		{current + "heartbeat_hostname0 = 'a; a-hb;a-hb'\nheartbeat_hostname1 = 'b-hb;fd00::2'\nwd_listen_address = 'a'\n", "[a:9000 a-hb:9000] [b:9001 b-hb:9001 [fd00::2]:9001]", ""},
		{current + "wd_lifecheck_method = 'query'\nheartbeat_hostname0 = 'a-hb'\n", "[a:9000] [b:9001]", ""},
		{earlier + "heartbeat_destination0 = 'a'\n", "[a:9000] [b:9000]", ""},
		{earlier + "heartbeat_destination0 = 'a'\nheartbeat_destination1 = 'a-hb'\n", "[a:9000 a-hb:9000] [b:9000]", "this host's own address"},
		{earlier + "other_pgpool_hostname1 = 'c'\nheartbeat_destination0 = 'x'\n", "[a:9000] [b:9000] [c:9000]", "cannot tell which member"},
	} {
		result, all := read(t, "pgpool.conf", map[string]string{"pgpool.conf": "use_watchdog = on\n" + oneServer + c.text})
		for _, cfg := range all {
			var got []string
			for _, m := range cfg.Watchdog.Members {
				got = append(got, fmt.Sprint(m.Addresses()))
			}
			if strings.Join(got, " ") != c.addresses {
				t.Errorf("%q: got %s, want %s", c.text, got, c.addresses)
			}
		}
		notes := fmt.Sprint(result.Notes)
		if !strings.Contains(notes, c.note) || strings.Contains(notes, "add it to") != (c.note != "") {
			t.Errorf("%q: notes %s", c.text, notes)
		}
	}
}
