package auth

import (
	"net/netip"
	"strings"
	"testing"
)

// onTestHost gives rules fixed interfaces and a value of ListedNetworks.
func onTestHost(h *HBA) *HBA {
	h = h.WithListed(Listed{Networks: []netip.Prefix{netip.MustParsePrefix("10.2.0.0/16")}})
	h.interfaces = func() ([]netip.Prefix, error) {
		return []netip.Prefix{netip.MustParsePrefix("10.1.2.3/24"), netip.MustParsePrefix("fd00::5/64")}, nil
	}
	return h
}

func TestAdmittedNetworks(t *testing.T) {
	builtIn := onTestHost(DefaultHBA("pgproxy"))
	file := onTestHost(builtinHBA("host all all 10.5.0.0/16 reject\nhostssl all all auth.networks scram-sha-256\nhost all all all reject"))
	without := onTestHost(builtinHBA("host all all 10.9.0.0/16 scram-sha-256"))
	dir := Directory{Nearby: netip.MustParsePrefix("10.8.0.0/24").Contains}
	const admitted, rejected = "admitted", ""
	for _, tt := range []struct {
		rules        *HBA
		client, want string // want is the address in the advice for a client that gets one
	}{
		{builtIn, "host=10.1.2.200", admitted},
		{builtIn, "host=::ffff:10.1.2.200", admitted},
		{builtIn, "host=fd00::9%eth0", admitted},
		{builtIn, "host=10.8.0.1", admitted},
		{builtIn, "host=::ffff:10.2.3.4", admitted},
		{builtIn, "host=10.1.3.1", "10.1.3.1/32"},
		{builtIn, "host=::ffff:10.1.3.1", "10.1.3.1/32"},
		{builtIn, "host=fd01::9", "fd01::9/128"},
		{builtIn, "host=10.2.3.4 super", rejected},
		{builtIn, "host=10.1.3.1 replication", rejected},
		{file, "host=10.2.3.4 tls", admitted},
		{file, "host=10.2.3.4", rejected},
		{file, "host=10.2.3.4 tls super", rejected},
		{file, "host=10.2.3.4 tls replicates", rejected},
		{file, "host=10.8.0.1 tls", "10.8.0.1/32"},
		{file, "host=10.8.0.1 tls super", rejected},
		{file, "host=10.5.0.1 tls", rejected},
		{without, "host=10.2.3.4", rejected},
	} {
		c, now := parseConn(t, tt.client+" user=alice db=app")
		r, err := tt.rules.visit(t.Context(), c, now, dir).rule()
		got := strings.TrimSuffix(strings.TrimPrefix(r.Advice, "to admit it, run pgproxy config set 'auth.networks=[10.2.0.0/16, "), "]'")
		if r.Method != MethodReject {
			got = admitted
		} else if logged := r.reject(c).Error(); !strings.Contains(logged, r.Advice) {
			t.Errorf("%s: the log has %q, want the advice %q", tt.client, logged, r.Advice)
		}
		if got != tt.want || err != nil {
			t.Errorf("%s: got %q, %v; want %q", tt.client, got, err, tt.want)
		}
	}
}

// TestNearbyClientNeedsNoLookup checks that the built-in rules keep the usual login on the event loop.
func TestNearbyClientNeedsNoLookup(t *testing.T) {
	c, now := parseConn(t, "host=10.8.0.1 user=alice db=app")
	v := DefaultHBA().visit(t.Context(), c, now, Directory{Nearby: func(netip.Addr) bool { return true }})
	v.nonBlocking = true
	if r, err := v.rule(); r.Method != MethodSCRAM || err != nil {
		t.Errorf("rule() = %v, %v; want scram-sha-256", r.Method, err)
	}
}

func TestWider(t *testing.T) {
	const loopback = "host all all 127.0.0.1/32 md5\n"
	for _, tt := range []struct {
		ours, server string
		want         bool
	}{
		{"host all all samenet md5", loopback, true},
		{"host all all samenet md5", loopback + "host all all 10.1.2.0/24 gss\nhost all all fd00::/64 trust", false},
		{"host all all 10.0.0.0/8 md5", loopback + "hostssl all all 10.0.0.0/8 md5", true},
		{"host all all 10.0.0.0/8 md5", loopback + "host app all 10.0.0.0/8 md5", true},
		{"host all all 10.0.0.0/8 md5", loopback + "host all +staff 10.0.0.0/8 md5", true},
		{"host all all 10.0.0.0/8 md5", loopback + "host all all 10.7.7.7/32 reject\nhost all all all md5", true},
		{"host all all 10.0.0.0/8 md5", loopback + "host all all 10.0.0.0/9 md5", true},
		{"host all all auth.networks md5", loopback, true},
		{"host all all all md5", "host all bob all reject\nhost all all all md5", false},
		{"hostssl app app 10.7.0.5/32 md5", loopback + "hostssl app app 10.7.0.0 255.255.0.0 md5", false},
	} {
		lines, err := ReadLines(strings.NewReader(tt.server), "pg_hba.conf")
		if err != nil {
			t.Fatal(err)
		}
		server, err := ServerRules(lines)
		if err != nil {
			t.Fatal(err)
		}
		via := ConnInfo{Remote: netip.MustParseAddr("127.0.0.1")}
		if c, got := onTestHost(builtinHBA(tt.ours)).Wider(t.Context(), server, via, func(ConnInfo) bool { return true }); got != tt.want {
			t.Errorf("%q in front of %q: Wider = %+v, %v; want %v", tt.ours, tt.server, c, got, tt.want)
		}
	}
}
