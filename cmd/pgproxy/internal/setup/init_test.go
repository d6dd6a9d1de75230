package setup

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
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
		{Init{VIPs: []string{"10.77.0.100/24"}}, two, "10.77.0.11 10.77.0.100/24 eth1 [10.77.0.0/24]"},
		{Init{VIPs: []string{"10.77.0.100"}, Allow: []string{"10.78.0.9/16"}}, two, "10.77.0.100/24 eth1 [10.77.0.0/24 10.78.0.0/16]"},
		{Init{VIPs: []string{"10.77.0.100"}, Address: "192.168.1.5"}, two, "192.168.1.5 10.77.0.100/24 eth1 [192.168.1.0/24]"},
		{Init{VIPs: []string{"10.77.0.100"}}, on("10.77.0.11/24", "10.77.0.100/24"), "10.77.0.11 10.77.0.100/24 eth0"},
		{Init{VIPs: []string{"fd00::100"}}, on("10.77.0.11/24", "fd00::11/64"), "fd00::11 fd00::100/64 eth1 [fd00::/64]"},
		{Init{}, on("fd00::11/64", "10.77.0.11/24"), "10.77.0.11 [10.77.0.0/24]"},
		{Init{VIPs: []string{"10.77.0.100", "192.168.1.9"}}, two, "10.77.0.11 10.77.0.100/24 eth1 192.168.1.9/24 eth0 [10.77.0.0/24]"},
		{Init{}, two, "use --address"},
		{Init{}, on("10.77.0.11/32"), "with --allow"},
		{Init{Address: "127.0.0.1"}, two, "not one of this host's"},
		{Init{VIPs: []string{"10.77.0.11"}}, two, "want an unused address"},
		{Init{VIPs: []string{"10.9.0.1/24"}}, two, "want an unused address"},
		{Init{VIPs: []string{"10.77.0.0/24"}}, two, "network or broadcast"},
		{Init{VIPs: []string{"10.77.0.255"}}, two, "network or broadcast"},
		{Init{VIPs: []string{"db"}}, two, "want an IP address"},
		{Init{VIPs: []string{"10.77.0.100"}, Interface: "eth7"}, two, "--interface eth7"},
	} {
		tc.options.Name = "h1"
		h, err := tc.options.describeHost(tc.networks, nil)
		got := fmt.Sprint(err)
		if err == nil {
			got = h.address.String()
			for _, v := range h.vips {
				got += " " + v.text("address") + " " + v.text("interface")
			}
			got += fmt.Sprint(" ", h.allowed)
		}
		if !strings.Contains(got, tc.want) {
			t.Errorf("%+v: got %q, want %q", tc.options, got, tc.want)
		}
	}
}

func TestInitConfigurationKeepsValues(t *testing.T) {
	server := &host.Server{DataDirectory: "/srv/my data: #1", ConfigFile: "/srv/pg.conf", BinDirectory: "/opt/bin", SocketDirectory: "/run/a b", Port: 5433, Superuser: "postgres"}
	for _, name := range []string{"h1", "007", "null", "1e3", "True"} {
		c := Init{MonitorUser: "pgproxy", ReplicationUser: "repl", Synchronous: true}
		file, _, err := c.configuration(firstHost{name: name, address: netip.MustParseAddr("::1")}, server, givenKeys{})
		if err != nil {
			t.Fatal(err)
		}
		text := render(initHeader, file)
		f := configs.Parse(host.ConfigFile, []byte(text))
		if got := f.Config; len(f.Warnings) > 0 || got.Name != name || got.Agent.DataDirectory != server.DataDirectory ||
			got.Backends[0].Address != "[::1]:5433" || got.Watchdog.TwoHosts != "primary_continues" || got.Watchdog.Bootstrap || got.Failover.Rule() == nil {
			t.Errorf("warnings %v for:\n%s", f.Warnings, text)
		}
	}
}

func TestInitAtSite(t *testing.T) {
	server := &host.Server{DataDirectory: "/data", ConfigFile: "/pg.conf", BinDirectory: "/bin", SocketDirectory: "/run", Port: 5432, Superuser: "postgres"}
	c, host := Init{Site: "east", MonitorUser: "pgproxy", ReplicationUser: "repl"}, firstHost{name: "h1", address: netip.MustParseAddr("10.1.0.11")}
	if _, cfg, err := c.configuration(host, server, givenKeys{}); err != nil || cfg.Site != "east" {
		t.Errorf("got the configuration %+v and the error %v, want the site east", cfg, err)
	}
	_, _, err := c.configuration(host, server, givenKeys{keys: mapping{}.with("watchdog.two_hosts", "primary_continues")})
	setuptest.WantError(t, "two_hosts", err, "site: not supported")
}

func TestSettingsAreNeverLowered(t *testing.T) {
	r := readiness.Setting{Name: "max_wal_senders", Ample: "10", Restart: true}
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
		if value, restart := decideSetting(r, tc.running, tc.configured); value != tc.value || restart != tc.restart {
			t.Errorf("%+v: got %q, %v", tc, value, restart)
		}
	}
}

// TestInitWithKeys checks that the operator's keys arrive unchanged, and that errors name their place.
func TestInitWithKeys(t *testing.T) {
	networks := []network{{netip.MustParsePrefix("10.77.0.11/24"), "eth0"}, {netip.MustParsePrefix("10.78.0.11/24"), "eth1"}, {netip.MustParsePrefix("10.79.0.11/24"), "eth2"}}
	const good = `listen: {address: "*:5433", drain: 90s}
backends: [{replication_address: "10.78.0.11:5432", weight: 3}]
failover: {synchronous: on, slot_keep: 2GB}
monitor:
watchdog:
  members: [{address: "10.79.0.11:9001", other_addresses: ["10.77.0.11:9001"]}]
  two_hosts: fence
  fence: {devices: [{member: h2, agent: /bin/fence, options: ["ip=a, b", 'note="x" #1']}]}
vip: [{address: 10.78.0.100, role: replication}, {address: 10.77.0.100, check: [10.77.0.1]}]
`
	for text, want := range map[string]string{
		good:                                 "",
		good + "pool: {sise: 3}":             "keys.yaml:10:8: pool.sise",
		good + "pool: {size: -3}":            "keys.yaml:10:8: pool.size",
		good + "pool: [":                     "keys.yaml:10:",
		good + "agent: {data_directory: /x}": "use --data-directory",
		"backends: [{}, {}]":                 "one entry",
		"backends: [{name: x}]":              "backends[0].name: remove",
		"failover: {mode: external}":         "only the mode managed",
		"vip: 10.77.0.100":                   "want a list",
		"- a":                                "keys.yaml:1:",
		strings.Replace(good, "10.78.0.11:5432", "10.78.0.11:5", 1): "runs on port 5432",
		strings.Replace(good, "10.79.0.11", "10.79.0.12", 1):        "not one of this host's",
	} {
		c := Init{Name: "h1", MonitorUser: "pgproxy", ReplicationUser: "repl", ConfigFile: filepath.Join(t.TempDir(), "keys.yaml")}
		if err := os.WriteFile(c.ConfigFile, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		var first firstHost
		var cfg *configs.Config
		given, err := c.readKeys()
		if err == nil {
			first, err = c.describeHost(networks, given.keys)
		}
		if err == nil {
			_, cfg, err = c.configuration(first, &host.Server{DataDirectory: "/d", ConfigFile: "/c", BinDirectory: "/b", SocketDirectory: "/s", Port: 5432, Superuser: "postgres"}, given)
		}
		if setuptest.WantError(t, text, err, want); err != nil || want != "" {
			continue
		}
		got := fmt.Sprintln(cfg.Listen.Address, cfg.Listen.Drain, cfg.Backends[0].Address, cfg.Backends[0].Weight, cfg.Monitor.User, cfg.Watchdog.Listen, cfg.Member().Addresses(),
			cfg.Watchdog.Fence.Devices, cfg.VIP[0].Address, cfg.VIP[0].Interface, first.allowed, given.mode)
		if want := `*:5433 1m30s 10.77.0.11:5432 3 pgproxy *:9001 [10.79.0.11:9001 10.77.0.11:9001] [{h2 /bin/fence [ip=a, b note="x" #1]}] ` +
			"10.78.0.100/24 eth1 [10.77.0.0/24 10.78.0.0/24] -rw-r-----\n"; got != want {
			t.Errorf("got  %swant %s", got, want)
		}
	}
}
