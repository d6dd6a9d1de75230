package setup

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/configs"
)

func TestDescribeHost(t *testing.T) {
	on := func(prefixes ...string) []network {
		all := []network{{netip.MustParsePrefix("127.0.0.1/8"), "lo"}, {netip.MustParsePrefix("fe80::1/64"), "eth0"}}
		for i, p := range prefixes {
			all = append(all, network{netip.MustParsePrefix(p), fmt.Sprint("eth", i)})
		}
		return all
	}
	two := on("192.168.1.5/24", "10.77.0.11/24")
	for _, tc := range []struct {
		options  Init
		networks []network
		want     string // part of the result or of the error
	}{
		{Init{VIP: "10.77.0.100/24"}, two, "10.77.0.11 10.77.0.100/24 eth1 [10.77.0.0/24]"},
		{Init{VIP: "10.77.0.100", Allow: []string{"10.78.0.9/16"}}, two, "10.77.0.100/24 eth1 [10.77.0.0/24 10.78.0.0/16]"},
		{Init{VIP: "10.77.0.100", Address: "192.168.1.5"}, two, "192.168.1.5 10.77.0.100/24 eth1 [192.168.1.0/24]"},
		{Init{VIP: "10.77.0.100"}, on("10.77.0.11/24", "10.77.0.100/24"), "10.77.0.11 10.77.0.100/24 eth0"},
		{Init{VIP: "fd00::100"}, on("10.77.0.11/24", "fd00::11/64"), "fd00::11 fd00::100/64 eth1 [fd00::/64]"},
		{Init{}, on("fd00::11/64", "10.77.0.11/24"), "10.77.0.11 invalid"},
		{Init{}, two, "use --address"},
		{Init{}, on("10.77.0.11/32"), "with --allow"},
		{Init{Address: "127.0.0.1"}, two, "not one of this host's"},
		{Init{VIP: "10.77.0.11"}, two, "want an unused address"},
		{Init{VIP: "10.9.0.1/24"}, two, "want an unused address"},
		{Init{VIP: "10.77.0.0/24"}, two, "network or broadcast"},
		{Init{VIP: "10.77.0.255"}, two, "network or broadcast"},
		{Init{VIP: "db"}, two, "want an IP address"},
		{Init{VIP: "10.77.0.100", Interface: "eth7"}, two, "--interface eth7"},
	} {
		tc.options.Name = "h1"
		h, err := tc.options.describeHost(tc.networks)
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintf("%s %s %s %s", h.address, h.vip, h.device, h.allowed)
		}
		if !strings.Contains(got, tc.want) {
			t.Errorf("%+v: got %q, want %q", tc.options, got, tc.want)
		}
	}
}

func TestInitConfigurationKeepsValues(t *testing.T) {
	server := &Server{DataDirectory: "/srv/my data: #1", ConfigFile: "/srv/pg.conf", BinDirectory: "/opt/bin", SocketDirectory: "/run/a b", Port: 5433}
	for _, name := range []string{"h1", "007", "null", "1e3", "True"} {
		c := Init{MonitorUser: "pgproxy", ReplicationUser: "repl", Synchronous: true}
		text, err := c.configuration(firstHost{name: name, address: netip.MustParseAddr("fd00::11")}, server)
		if err != nil {
			t.Fatal(err)
		}
		f := configs.Parse(ConfigFile, []byte(text))
		if got := f.Config; len(f.Warnings) > 0 || got.Name != name || got.Agent.DataDirectory != server.DataDirectory ||
			got.Backends[0].Address != "[fd00::11]:5433" || got.Watchdog.Bootstrap || got.Failover.Rule() == nil {
			t.Errorf("warnings %v for:\n%s", f.Warnings, text)
		}
	}
}

func TestSettingsAreNeverLowered(t *testing.T) {
	r := requirement{"max_wal_senders", "10", true}
	for _, tc := range []struct {
		running, configured, value string
		restart                    bool
	}{
		{"10", "10", "", false},
		{"30", "30", "", false},
		{"4", "4", "10", true},
		{"4", "30", "", true},
		{"30", "4", "30", false},
	} {
		if value, restart := r.decide(tc.running, tc.configured); value != tc.value || restart != tc.restart {
			t.Errorf("%+v: got %q, %v", tc, value, restart)
		}
	}
}

func TestHBAPlacement(t *testing.T) {
	e := hbaEdit{monitor: "m", replication: "r", networks: []netip.Prefix{netip.MustParsePrefix("10.77.0.0/24")}, tls: true}
	for _, tc := range []struct{ before, after, kind string }{ // the old lines before and after the line for all roles
		{"local all postgres peer\n", "", "host"},
		{"host all bob all reject\nhost all all 10.77.0.66/32 reject\nhost all all ::/0 reject\n", "", "host"},
		{"# host all all all reject\nhost all all 10.77.0.0/25 reject\n", "host all all 0.0.0.0/0 reject # the rest\n", "host"},
		{"", "host all all 10.0.0.0 255.0.0.0 reject\nhost all all all reject\n", "host"},
		{"hostnossl all all all reject\n", "", "hostssl"},
		{"hostssl app app 10.1.0.0/16 cert\n", "host all all all reject\n", "hostssl"},
	} {
		rule := func(login string) string {
			return tc.kind + " " + login + " 10.77.0.0/24 scram-sha-256  # pgproxy init\n"
		}
		want := rule("replication r") + rule("postgres r") + rule("all m") + tc.before + rule("all all") + tc.after
		got, _ := e.apply(strings.TrimSuffix(tc.before+tc.after, "\n"))
		if got != want {
			t.Errorf("got\n%swant\n%s", got, want)
		}
		if again, plan := e.apply(got); again != got || plan != nil {
			t.Errorf("a second edit adds %q", plan)
		}
	}
	if notes := trustNotes("local all all trust\nhost all all ::1/128 trust\nhost all all 0.0.0.0/0 trust\n"); len(notes) != 1 {
		t.Errorf("want one warning, got %q", notes)
	}
}

func TestChooseServer(t *testing.T) {
	const (
		debian = "etc/postgresql/15/main/postgresql.conf"
		pgdg   = "usr/pgsql-17/bin/postgres var/lib/pgsql/17/data/postgresql.conf"
		unused = "usr/pgsql-16/bin/postgres var/lib/pgsql/16/backups"
	)
	for _, tc := range []struct{ files, flag, want string }{
		{debian, "", "/var/lib/postgresql/15/main /usr/lib/postgresql/15/bin postgresql@15-main.service"},
		{pgdg + " " + unused, "", "/var/lib/pgsql/17/data /usr/pgsql-17/bin postgresql-17.service"},
		{unused, "", "/var/lib/pgsql/16/data /usr/pgsql-16/bin postgresql-16.service"},
		{"usr/bin/postgres var/lib/pgsql/data/postgresql.conf", "", "/var/lib/pgsql/data /usr/bin postgresql.service"},
		{debian + " " + pgdg, "", "--data-directory /var/lib/pgsql/17/data"},
		{debian + " " + pgdg, "var/lib/pgsql/17/data", "postgresql-17.service"},
		{pgdg, "srv/db", "/srv/db /usr/pgsql-17/bin "},
		{pgdg + " " + unused, "srv/db", "use --bin-directory"},
		{"", "", "no PostgreSQL server was found"},
	} {
		root := t.TempDir()
		for file := range strings.FieldsSeq(tc.files) {
			path := filepath.Join(root, file)
			if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, nil, 0o644); err != nil {
				t.Fatal(err)
			}
		}
		var flags ServerFlags
		if tc.flag != "" {
			flags.DataDirectory = filepath.Join(root, tc.flag)
		}
		s, err := flags.choose(root)
		got := fmt.Sprint(err)
		if err == nil {
			got = s.DataDirectory + " " + s.BinDirectory + " " + s.Unit
		}
		if got = strings.ReplaceAll(got, root, ""); !strings.Contains(got, tc.want) {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
}

func TestDataDirectoryInIncludedFile(t *testing.T) {
	root := t.TempDir()
	dir := filepath.Join(root, "etc/postgresql/15/main")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string]string{"postgresql.conf": "data_directory = '/old'\ninclude 'site'\n", "site": "Data_Directory '/srv/db'\n"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if s, err := (ServerFlags{}).choose(root); err != nil || s.DataDirectory != "/srv/db" {
		t.Errorf("choose = %+v, %v, want the data directory /srv/db", s, err)
	}
}

// terminalWith returns a terminal on which the text has been typed.
func terminalWith(t *testing.T, typed string) *os.File {
	t.Helper()
	must := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	keyboard, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	must(err)
	must(unix.IoctlSetPointerInt(int(keyboard.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetUint32(int(keyboard.Fd()), unix.TIOCGPTN)
	must(err)
	terminal, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	must(err)
	t.Cleanup(func() { terminal.Close(); keyboard.Close() })
	_, err = keyboard.WriteString(typed)
	must(err)
	return terminal
}

func TestDialogRunsOnlyWithConsent(t *testing.T) {
	for name, tc := range map[string]struct {
		dialog      Dialog
		runs, fails bool
	}{
		"--yes":           {Dialog{Yes: true}, true, false},
		"--yes --dry-run": {Dialog{Yes: true, DryRun: true}, false, false},
		"no terminal":     {Dialog{Stdin: strings.NewReader("y\n")}, false, true},
		"y":               {Dialog{Stdin: terminalWith(t, "y\n")}, true, false},
		"only Enter":      {Dialog{Stdin: terminalWith(t, "\n")}, false, true},
	} {
		var out strings.Builder
		ran := false
		tc.dialog.Stdout = &out
		err := tc.dialog.Run(t.Context(), Plan{Steps: []Step{{Title: "Work", Do: func(context.Context) error { ran = true; return nil }}}})
		if ran != tc.runs || (err != nil) != tc.fails || !strings.Contains(out.String(), "1. Work") || strings.Contains(out.String(), "[1/1] Work") != ran {
			t.Errorf("%s: ran %v, error %v, output %q", name, ran, err, out.String())
		}
	}
}
