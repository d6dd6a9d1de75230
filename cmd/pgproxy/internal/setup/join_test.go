package setup

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

const memberFile = `name: h1
listen: {address: "10.77.0.11:9999", read_only: "*:9998"}
backends:
  - {name: h1, address: "10.77.0.11:5432", agent: h1}
pool: {size: 7}
failover: {synchronous: on, slot_keep: 2GB, stop_wait: 20s}
agent: {data_directory: /theirs, start_command: a, stop_command: b, replication: {user: copier}}
watchdog:
  listen: "10.77.0.11:9001"
  secret_file: /etc/pgproxy/secret
  members: [{name: h1, address: "10.77.0.11:9001"}]
vip:
  - {address: 10.77.0.100/24, interface: eth0}
`

func TestJoinConfiguration(t *testing.T) {
	theirs := configs.Parse(host.ConfigFile, []byte(memberFile)).Config
	for _, name := range []string{"h2", "null", "007", "on"} {
		for _, address := range []string{"10.77.0.12", "10.78.0.12", "fd00::12"} {
			for _, witness := range []bool{false, true} {
				ip := netip.MustParseAddr(address)
				n := newcomer{name: name, address: ip, members: []netip.Addr{ip}, networks: []network{{netip.PrefixFrom(ip, 24), "ens3"}}}
				if !witness {
					n.backend, n.agent = Role{Name: name}.entry(n.withPortOf(":5432")), mapping{}.with("data_directory", "/ours")
				}
				file, err := n.configuration([]byte(memberFile), theirs)
				text := []byte(render(joinHeader, file))
				f := configs.Parse(host.ConfigFile, text)
				if err != nil || len(f.Faults) > 0 {
					t.Fatalf("%v %v\n%s", err, f.Faults, text)
				}
				c, holds := f.Config, !witness && address == "10.77.0.12"
				for what, right := range map[string]bool{
					"shared sections": reflect.DeepEqual(c.Pool, theirs.Pool) && c.Failover == theirs.Failover && c.Listen.ReadOnly == "*:9998",
					"own addresses":   !strings.Contains(string(text), "10.77.0.11") && c.Watchdog.Listen == n.withPortOf(":9001"),
					"member":          c.Name == name && len(c.Watchdog.Members) == 1 && c.Witness() == witness && !c.Watchdog.Bootstrap,
					"virtual IP":      holds == (len(c.VIP) == 1) && (!holds || c.VIP[0].Interface == "ens3"),
					"agent":           witness || c.Agent.DataDirectory == "/ours" && c.Agent.StartCommand == "" && c.Agent.Replication.User == "copier",
					"backend":         witness || len(c.Backends) == 1 && c.Backends[0].Weight == 0 && *c.Backends[0].FailoverPriority == 0 && !*c.Backends[0].Synchronous,
				} {
					if !right {
						t.Errorf("wrong %s in:\n%s", what, text)
					}
				}
			}
		}
	}
}

func TestFindAddresses(t *testing.T) {
	for _, tc := range []struct {
		own, given string
		witness    bool
		want       string
	}{
		{own: "10.77.0.12 10.78.0.12 10.79.0.12", want: "10.77.0.12 [10.79.0.12 10.77.0.12] 10.78.0.12"},
		{own: "10.77.0.12 10.78.0.12", want: "10.77.0.12 [10.77.0.12] 10.78.0.12"},
		{own: "10.77.0.12 10.77.0.22 10.78.0.12", given: "10.77.0.22", want: "10.77.0.22 [10.77.0.22 10.77.0.12] 10.78.0.12"},
		{own: "10.77.0.13", witness: true, want: "10.77.0.13 [10.77.0.13] invalid IP"},
		{own: "10.77.0.12", want: "network for replication"},
		{own: "10.77.0.12", given: "10.77.0.9", want: "not an IP address of this host"},
	} {
		p := &invite.Preview{
			Member: "h1", MemberAddresses: []string{"10.79.0.11:9000", "10.77.0.11:9000"},
			Backends: []invite.Backend{{Name: "h1", Agent: "h1", Address: "10.77.0.11:5432", ReplicationAddress: "10.78.0.11:5432"}},
		}
		n := newcomer{witness: tc.witness}
		for address := range strings.FieldsSeq(tc.own) {
			n.networks = append(n.networks, network{prefix: netip.MustParsePrefix(address + "/24")})
		}
		err := n.findAddresses(tc.given, "10.79.0.11:9000", p, func(to string) (netip.Addr, error) {
			if own := (&newcomer{networks: n.networks}).neighborOf(to); own.IsValid() {
				return own, nil
			}
			return netip.Addr{}, errors.New("no route")
		})
		got := fmt.Sprint(n.address, n.members, n.replication)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, tc.want) {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
}

func TestSurvival(t *testing.T) {
	for _, tc := range []struct {
		members, twoHosts string
		witness, strict   bool
		want              string
	}{
		{"h1", "primary_continues", false, false, "takeover --accept-loss"},
		{"h1 new", "primary_continues", false, false, "takeover --accept-loss"},
		{"h1", "wait", false, false, "EITHER host"},
		{"h1", "fence", false, false, "switches one of them off"},
		{"h1", "fence", false, true, "commits wait"},
		{"h1", "primary_continues", true, false, "one server and a witness"},
		{"h1 h2", "wait", true, false, "any 1 of its hosts"},
		{"h1 h2", "wait", true, true, "commits then wait"},
		{"h1 h2 h3 h4", "wait", false, false, "any 2 of its hosts"},
	} {
		p := &invite.Preview{FailoverMode: "managed", TwoHosts: tc.twoHosts, Strict: tc.strict}
		for name := range strings.FieldsSeq(tc.members) {
			p.Members, p.Backends = append(p.Members, invite.Member{Name: name}), append(p.Backends, invite.Backend{Agent: name})
		}
		if got := survival(p, "new", tc.witness); !strings.Contains(got, tc.want) {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
}

func TestSurvivalWithOwnSynchronousStandbys(t *testing.T) {
	p := &invite.Preview{FailoverMode: "managed", TwoHosts: "primary_continues", Members: []invite.Member{{Name: "h1"}}, Needs: invite.Needs{SyncNames: "*"}}
	if got := survival(p, "h2", false); !strings.Contains(got, "commits wait") || strings.Contains(got, "survives") {
		t.Errorf("got %q, want a warning that commits wait", got)
	}
}

func TestSurvivalNamesChoiceOfSite(t *testing.T) {
	for _, anySite := range []bool{false, true} {
		p := &invite.Preview{FailoverMode: "managed", AnySite: anySite, Sites: map[string]string{"h1": "east"}}
		p.Members, p.Backends = []invite.Member{{Name: "h1"}, {Name: "h2"}}, []invite.Backend{{Agent: "h1"}, {Agent: "h2"}}
		if got := survival(p, "h3", false); strings.Contains(got, "failover.synchronous_site=other") != anySite {
			t.Errorf("got %q, want the advice to set failover.synchronous_site: %t", got, anySite)
		}
	}
}

func TestAdoptionChecks(t *testing.T) {
	p := &invite.Preview{
		Primary: "h1", PrimaryAddress: "10.77.0.11:5432", VIPs: []string{"10.78.0.100/24"},
		Backends: []invite.Backend{{Name: "h1", ReplicationAddress: "10.78.0.11:5432"}, {Name: "h2", Address: "10.77.0.12:5432"}},
	}
	for host, want := range map[string]bool{"10.77.0.11": true, "10.78.0.11": true, "10.78.0.100": true, "10.77.0.12": false, "127.0.0.1": false, "": false} {
		if got := leadsToPrimary(t.Context(), host, p); got != want {
			t.Errorf("leadsToPrimary(%q) = %v, want %v", host, got, want)
		}
	}
	own := readRules(t, "host all all all ldap ldapbindpasswd=hunter2\n")
	got := ruleDifferences(own, []string{"host all all all reject"})
	if want := []string{"  only here: host all all all ldap", "  only on the primary: host all all all reject"}; len(got) == 0 || !reflect.DeepEqual(got[1:], want) {
		t.Errorf("got %q, want a warning and %q", got, want)
	}
	if got := ruleDifferences(own, []string{"host all all all ldap"}); got != nil {
		t.Errorf("equal rules: got %q, want nothing", got)
	}
}

func TestUpdateChecksSource(t *testing.T) {
	source := func(string) (netip.Addr, error) { return netip.MustParseAddr("10.77.0.11"), nil }
	setuptest.WantError(t, "listed", checkSource([]string{"10.77.0.21", "10.77.0.11"}, "", source), "")
	setuptest.WantError(t, "secondary address", checkSource([]string{"10.77.0.21"}, "", source), "other_addresses")
}

func TestRoleValidate(t *testing.T) {
	setuptest.WantError(t, "defaults", Role{Name: "h2", Weight: 1, FailoverPriority: 1, Synchronous: true}.Validate(), "")
	setuptest.WantError(t, "no name", Role{}.Validate(), "name")
	setuptest.WantError(t, "weight", Role{Name: "h2", Weight: -1}.Validate(), "weight")
	setuptest.WantError(t, "priority", Role{Name: "h2", FailoverPriority: -1}.Validate(), "failover_priority")
}

// TestTranslateBetweenLayouts converts the files of each layout into those of each layout.
func TestTranslateBetweenLayouts(t *testing.T) {
	type layout struct{ data, conf string }
	layouts := []layout{{"/var/lib/postgresql/15/main", "/etc/postgresql/15/main"}, {"/var/lib/pgsql/15/data", "/var/lib/pgsql/15/data"}, {"/srv/pg", "/etc/pg"}}
	for _, from := range layouts {
		for _, to := range layouts {
			primary := &invite.Postgres{DataDirectory: from.data, ConfigFile: from.conf + "/postgresql.conf", HBAFile: from.conf + "/pg_hba.conf", Files: []invite.File{
				{Path: from.conf + "/postgresql.conf", Content: []byte("data_directory = '" + from.data + "'\nPort 5433 # theirs\ncluster_name = 'theirs'\nssl = on\n" +
					"archive_command = 'cp %p " + from.data + "/it''s/%f'\ninclude_dir = '" + from.conf + "/conf.d'\nwork_mem = 7MB # tuned")},
				{Path: from.conf + "/conf.d/a.conf", Content: []byte("ssl_cert_file = '/etc/ssl/h1.crt'\nssl_ca_file = 'root.crt'\n")},
				{Path: from.conf + "/pg_hba.conf", Content: []byte("local all\n")},
			}}
			own := map[string]string{"port": "5432", "ssl_cert_file": "/etc/ssl/h2.crt", "ssl_key_file": "/etc/ssl/h2.key"}
			if to.data != to.conf {
				own["data_directory"], own["hba_file"] = to.data, to.conf+"/pg_hba.conf"
			}
			tr := translation{primary: primary, own: own, address: netip.MustParseAddr("10.77.0.12"), server: &host.Server{DataDirectory: to.data, ConfigFile: to.conf + "/postgresql.conf"}}
			files, err := tr.convert([]byte("listen_addresses = '10.77.0.11'\n"))
			if err != nil {
				t.Fatal(err)
			}
			got := map[string]string{}
			for _, path := range []string{to.conf + "/postgresql.conf", to.conf + "/conf.d/a.conf", to.data + "/" + host.AutoConf} {
				for line := range strings.SplitSeq(string(files[path].Content), "\n") {
					if name, value := pgconf.ParseLine(line); name != "" {
						got[name] = value
					}
				}
			}
			want := map[string]string{
				"ssl": "on", "work_mem": "7MB", "ssl_ca_file": "root.crt", "include_dir": to.conf + "/conf.d",
				"archive_command": "cp %p " + to.data + "/it's/%f", "listen_addresses": "localhost,10.77.0.12",
			}
			maps.Copy(want, own)
			if !maps.Equal(got, want) || string(files[to.conf+"/pg_hba.conf"].Content) != "local all\n" || len(files) != 4 {
				t.Errorf("%v to %v: %d files with\n%v, want\n%v", from, to, len(files), got, want)
			}
			if needed := pgconf.TLSFiles(tr.values, to.data); len(needed) != 3 || needed["ssl_ca_file"] != to.data+"/root.crt" {
				t.Errorf("%v to %v needs %v", from, to, needed)
			}
		}
	}
}

func TestUnusedCluster(t *testing.T) {
	fresh := []string{"PG_VERSION", "global/pg_control", "base/1/1259", "base/4/1259_fsm", "base/5/pg_filenode.map", "base/pgsql_tmp/x"}
	for extra, want := range map[string]string{
		"base/5/13000.1": "", "base/5/16384": "a table", "base/1/20000_vm": "a table", "base/16400/1259": "4 databases",
		"standby.signal": "standby", "backup_label": "backup", "pg_tblspc/16500": "tablespace",
	} {
		dir := t.TempDir()
		for _, name := range append([]string{extra}, fresh...) {
			path := filepath.Join(dir, name)
			if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		setuptest.WantError(t, extra, checkUnusedFiles(&host.Server{DataDirectory: dir}), want)
		setuptest.WantError(t, "other files", checkUnusedFiles(&host.Server{DataDirectory: filepath.Join(dir, "base")}), "not a complete data directory")
	}
}

func TestCheckPlace(t *testing.T) {
	for _, c := range []struct {
		name, address string
		major         int
		want          string
	}{
		{"h3", "10.77.0.13", 15, ""},
		{"h3", "10.77.0.13", 0, ""},
		{"h2", "10.77.0.12", 15, ""},
		{"h2", "10.77.0.19", 15, ""},
		{"h2", "10.77.0.12", 0, "cannot take over"},
		{"h1", "10.77.0.19", 15, "still has the primary"},
		{"h3", "10.77.0.12", 15, "--name h2"},
		{"h3", "10.77.0.100", 15, "--address"},
		{"h3", "10.77.0.13", 16, "install version 15"},
		{"far", "10.77.0.13", 15, "already has a server"},
		{"h3", "10.77.0.50", 15, "address of the server far"},
	} {
		p := &invite.Preview{
			Primary: "h1", Major: 15, FailoverMode: "managed", VIPs: []string{"10.77.0.100/24"}, Needs: invite.Needs{ReplicationUser: "repl"},
			Members: []invite.Member{{Name: "h1", Address: "10.77.0.11:9000"}, {Name: "h2", Address: "10.77.0.12:9000"}},
			Backends: []invite.Backend{
				{Name: "h1", Address: "10.77.0.11:5432", Agent: "h1"}, {Name: "h2", Address: "10.77.0.12:5432", Agent: "h2"}, {Name: "far", Address: "10.77.0.50:5432"},
			},
		}
		setuptest.WantError(t, c.name+" at "+c.address, checkPlace(p, c.name, netip.MustParseAddr(c.address), c.major), c.want)
	}
}

func TestCheckResources(t *testing.T) {
	setuptest.WantError(t, "small", checkSpace(map[string]uint64{t.TempDir(): 1}), "")
	setuptest.WantError(t, "huge", checkSpace(map[string]uint64{t.TempDir(): 1 << 60}), "are free")
	setuptest.WantError(t, "built-in locales", checkLocales(t.Context(), "C", "POSIX", ""), "")
	setuptest.WantError(t, "unknown locale", checkLocales(t.Context(), "C", "xx_YY.UTF-8"), "xx_YY")
}
