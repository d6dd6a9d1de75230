package readiness

import (
	"maps"
	"net/netip"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// changed returns the values that pgproxy init leaves, with the given pairs of a name and a value.
func changed(pairs ...string) map[string]string {
	all := map[string]string{"shared_buffers": "16384", "huge_pages": "try"}
	for _, s := range Settings(Server{}) {
		all[s.Name] = s.Ample
	}
	for i := 0; i < len(pairs); i += 2 {
		all[pairs[i]] = pairs[i+1]
	}
	return all
}

func TestSettings(t *testing.T) {
	three := Server{Name: "h2", Others: 2, Hosts: []string{"10.0.0.2"}}
	with := func(change func(*Server)) Server { s := three; change(&s); return s }
	const none = cluster.Ability(0xff)
	for _, c := range []struct {
		name                string
		server              Server
		running, configured map[string]string
		blocks              cluster.Ability
		text                string
	}{
		{"after init", three, changed(), changed(), none, ""},
		{"logical", three, changed(), changed("wal_level", "logical", "password_encryption", "md5"), none, ""},
		{"own address", three, changed(), changed("listen_addresses", "localhost, 10.0.0.2"), none, ""},
		{"a name", three, changed(), changed("listen_addresses", "db2"), none, ""},
		{"localhost", three, changed(), changed("listen_addresses", "localhost"), cluster.CanStart, `ALTER SYSTEM SET listen_addresses = '*'`},
		{"IPv6 only", three, changed(), changed("listen_addresses", "::"), cluster.CanStart, "after a restart"},
		{"alone", with(func(s *Server) { s.Others = 0 }), changed(), changed("listen_addresses", ""), cluster.CanStart, "after a restart"},
		{"pending", three, changed(), changed("hot_standby", "off"), cluster.CanStart, `hot_standby would be "off"`},
		{"pending and alone", with(func(s *Server) { s.Others = 0 }), changed(), changed("hot_standby", "off"), 0, "after a restart"},
		{"repaired", three, changed("max_wal_senders", "2"), changed(), cluster.CanLead, "backup; run `sudo pgproxy restart`"},
		{"few slots", with(func(s *Server) { s.OtherSlots = 9 }), changed(), changed(), cluster.CanLead, "max_replication_slots = '15'"},
		{"slower", three, changed("wal_log_hints", "off"), changed("wal_log_hints", "off"), 0, "and then `sudo pgproxy restart`"},
		{"checksums", with(func(s *Server) { s.Checksums = true }), changed("wal_log_hints", "off"), changed("wal_log_hints", "off"), none, ""},
		{"no rebuild", with(func(s *Server) { s.RewindOnly = true }), changed("wal_log_hints", "off"), changed("wal_log_hints", "off"), cluster.CanFollow, "rewind"},
		{"DRBD", with(func(s *Server) { s.OnDRBD = true }), changed("hot_standby", "off"), changed("hot_standby", "off"), none, ""},
		{"shared", with(func(s *Server) { s.Shared = changed() }), changed(), changed("hot_standby", "off"), cluster.CanStart, "config set postgresql.hot_standby=on"},
		{"memory", three, changed(), changed("shared_buffers", "9999999"), cluster.CanStart, "shared_buffers = '16384'"},
		{"huge pages", three, changed(), changed("huge_pages", "on"), cluster.CanStart, "huge_pages = 'try'"},
	} {
		v := Values{Running: c.running, Configured: maps.Clone(c.configured)}
		got := append(CheckSettings(c.server, v), CheckStart(c.server, v, Stored{}, Memory{Total: 1 << 30})...)
		if c.blocks == none && len(got) > 0 {
			t.Errorf("%s: got %v, want no defect", c.name, got)
		} else if c.blocks != none && (len(got) != 1 || got[0].Blocks != c.blocks || !strings.Contains(got[0].String(), c.text)) {
			t.Errorf("%s: got %#v, want one defect that blocks %b and has %q", c.name, got, c.blocks, c.text)
		}
	}
}

func TestStored(t *testing.T) {
	running := changed("wal_level", "logical", "max_prepared_transactions", "5")
	v := Values{Running: running, Configured: changed("max_replication_slots", "2", "max_prepared_transactions", "0")}
	for stored, want := range map[Stored]string{
		{Version: 150000, Slots: 2}:           "",
		{Version: 150000, Slots: 3}:           "max_replication_slots = '10'",
		{Version: 150000, Prepared: 1}:        "max_prepared_transactions = '5'",
		{Version: 180000, LogicalSlot: "cdc"}: "wal_level = 'logical'",
		{Version: 190000, LogicalSlot: "cdc"}: "",
	} {
		if got := CheckStart(Server{}, v, stored, Memory{}); (len(got) == 0) != (want == "") || want != "" && !strings.Contains(got[0].Advice, want) {
			t.Errorf("CheckStart with %+v = %v, want %q", stored, got, want)
		}
	}
}

func TestMonitorPrivilege(t *testing.T) {
	if got := (Role{User: "pgproxy"}).CheckPrivileges(Server{Others: 1}); len(got) != 1 || got[0].Blocks != cluster.CanStart || !strings.Contains(got[0].Advice, "GRANT pg_monitor TO pgproxy") {
		t.Errorf("without pg_monitor, the defects are %#v, want one that prevents a restart and has the GRANT", got)
	}
}

func TestRefused(t *testing.T) {
	from := netip.MustParseAddr("10.0.0.2")
	agent := Attempt{Login: Login{User: "postgres", Database: "postgres"}, NoPassword: true}
	stream := Attempt{Login: Login{User: "repl", Replication: true}, From: from}
	secure := Attempt{Login: stream.Login, From: from, TLS: true}
	for _, c := range []struct {
		attempt Attempt
		rules   string // lines of type, databases, users, address, netmask and method
		want    bool
	}{
		{agent, "local all postgres - - peer", false},
		{agent, "local all postgres - - scram-sha-256; local all all - - peer", true},
		{agent, "local all +admins - - reject; local all all - - trust", false},
		{agent, "local all app - - peer; host all all all - trust", true},
		{stream, "host all all 10.0.0.0 255.255.255.0 md5", true},
		{stream, "host replication,postgres repl 10.0.0.0 255.255.255.0 md5", false},
		{stream, "host replication repl 10.0.1.0 255.255.255.0 md5; host replication repl :: :: md5", true},
		{stream, "host replication all all - reject; host replication repl all - md5", true},
		{stream, "host replication repl db2 - md5", false},
		{stream, "hostssl replication repl all - md5", true},
		{secure, "hostssl replication repl all - md5 clientcert=verify-full", true},
		{secure, "hostssl replication repl all - cert", true},
		{Attempt{Login: stream.Login, From: from, TLS: true, Certificate: true}, "hostssl replication repl all - cert", false},
		{Attempt{Login: stream.Login, From: from, MD5: true}, "host replication repl all - scram-sha-256", true},
		{stream, "host replication repl all - gss", true},
		{secure, "hostnossl replication all all - reject; hostssl replication repl all - md5", false},
	} {
		var rules []Rule
		for line := range strings.SplitSeq(c.rules, "; ") {
			f := strings.Fields(line)
			rules = append(rules, Rule{Type: f[0], Databases: List(f[1]), Users: List(f[2]), Address: f[3], Netmask: f[4], Method: f[5], Options: f[6:]})
		}
		if got := c.attempt.Refused(rules); got != c.want {
			t.Errorf("%+v with %q: Refused = %t, want %t", c.attempt, c.rules, got, c.want)
		}
	}
}

func TestListenNames(t *testing.T) {
	for list, want := range map[string]int{"*": 0, "known": 0, "gone": 1, "localhost, gone": 1, "gone, known": 0, "gone, 10.0.0.2": 0, "localhost": 0} {
		v := Values{Configured: changed("listen_addresses", list)}
		if got := CheckListenNames(Server{Hosts: []string{"10.0.0.2"}}, v, func(name string) bool { return name != "known" }); len(got) != want {
			t.Errorf("%s: got %v, want %d defects", list, got, want)
		}
	}
}
