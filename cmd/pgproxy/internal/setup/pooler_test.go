package setup

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

func TestPoolerFollowsListenAddresses(t *testing.T) {
	const rules = "host a all all md5\nhost b all 10.0.0.0/8 md5\nhost c all fd00::/8 md5\nhost d all 10.0.0.0/8 reject\n"
	const same = "a all md5, b 10.0.0.0/8 md5, c fd00::/8 md5, d 10.0.0.0/8 reject"
	for setting, want := range map[string]string{
		"*":                   "127.0.0.1 *: " + same,
		"0.0.0.0, ::":         "127.0.0.1 *: " + same,
		"localhost, 10.1.0.5": "127.0.0.1 10.1.0.5: " + same,
		"10.1.0.5":            "10.1.0.5 10.1.0.5: " + same,
		"localhost":           "127.0.0.1 *: a 127.0.0.1/32 md5, a ::1/128 md5, d 10.0.0.0/8 reject",
		"0.0.0.0":             "127.0.0.1 *: a 0.0.0.0/0 md5, b 10.0.0.0/8 md5, d 10.0.0.0/8 reject",
		"::":                  "::1 *: a ::/0 md5, c fd00::/8 md5, d 10.0.0.0/8 reject",
	} {
		l, err := parseListening(setting)
		var lines []string
		for _, r := range l.narrow(t.Context(), readRules(t, rules)) {
			lines = append(lines, r.Databases[0]+" "+r.Address+" "+r.Method)
		}
		if got := l.local + " " + l.host + ": " + strings.Join(lines, ", "); got != want || err != nil {
			t.Errorf("listen_addresses = '%s': got %q, %v; want %q", setting, got, err, want)
		}
	}
	if _, err := parseListening(""); err == nil {
		t.Error("a server without TCP is accepted")
	}
}

func TestPoolerNeedsPasswordsFromLocalhost(t *testing.T) {
	for text, want := range map[string]string{
		"host all all 127.0.0.1/32 scram-sha-256": "",
		"host all all localhost md5":              "",
		"host all all 127.0.0.1/32 ident":         "would refuse",
		"hostssl all all all md5":                 "would refuse",
		"host all pgproxy all md5":                "WARNING",

		"local all all trust\nhost all all all trust":                              "",
		"host all postgres all reject\nhost all all 10.0.0.0/24 trust":             "a trust rule",
		"local all postgres peer\nlocal all all trust\nhost all all localhost md5": "a trust rule",

		"local all pgproxy reject\nhost all pgproxy all scram-sha-256\nlocal all postgres peer\nhost all postgres all md5\nlocal all all trust\nhost all all all trust": "",
	} {
		notes, err := checkOwnLogins(t.Context(), &access{text: text, cfg: configs.Default(), found: serverState{Superuser: "postgres"}}, "127.0.0.1:5432")
		got := strings.Join(notes, "")
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", text, got, want)
		}
	}
}

func TestListedNetworksPrecedeFinalReject(t *testing.T) {
	all := []string{"all"}
	d := derivation{monitor: "m", listed: auth.Line{Type: "host", Databases: all, Users: all, Address: auth.ListedNetworks, Method: "md5"}}
	text, _ := d.derive(readRules(t, "host hr all all reject\nhostnossl all all all reject\nhost all all 0.0.0.0/0 reject\nhost all all ::/0 reject\n"))
	if want := "hostnossl all all all reject\nhost all all auth.networks md5\nhost all all 0.0.0.0/0 reject\n"; !strings.Contains(text, want) {
		t.Errorf("the rules are\n%s\nwant them to contain\n%s", text, want)
	}
}

func TestPlanNamesAdmittedNetworks(t *testing.T) {
	for _, tt := range []struct{ own, listed, want string }{
		{"10.1.0.11/24", "10.2.0.0/16", "from 10.1.0.0/24, 10.2.0.0/16, and"},
		{"10.1.0.11/24", "all", "from ANY ADDRESS"},
		{"10.1.0.11/32", "10.2.0.0/16", "from 10.2.0.0/16, and"},
		{"10.1.0.11/32", "", "from this host"},
	} {
		cfg := configs.Parse("p.yaml", []byte("auth: {networks: ["+tt.listed+"]}")).Config
		notes := builtInNotes([]network{{prefix: netip.MustParsePrefix("127.0.0.1/8")}, {prefix: netip.MustParsePrefix(tt.own)}}, cfg)
		if !strings.Contains(notes[0], tt.want) || slices.Contains(notes, noOtherHost) != (tt.want == "from this host") {
			t.Errorf("%+v: got %q", tt, notes)
		}
	}
}
