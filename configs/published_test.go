package configs

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/watchdog"
)

// partialFile returns the configuration of a host that lists only itself as a member.
func partialFile(t *testing.T, name, backends, more string) *Config {
	t.Helper()
	f := Parse("pgproxy.yaml", []byte("name: \""+name+"\"\nbackends: ["+backends+"]\n"+more+
		"\nwatchdog: {listen: \"*:9000\", secret_file: s, bootstrap: false, two_hosts: primary_continues, members: [{name: \""+name+"\", address: \"a:9000\"}]}"))
	if len(f.Faults)+len(f.Warnings) > 0 {
		t.Fatalf("faults: %v; warnings: %v", f.Faults, f.Warnings)
	}
	return f.Config
}

func publish(t *testing.T, s *cluster.State, c *Config) {
	t.Helper()
	h, err := c.Host()
	if err != nil {
		t.Fatal(err)
	}
	s.Hosts = slices.Insert(s.Hosts, 0, h)
}

// TestPublishedBackendKeepsEveryKey publishes the backends of the reference file, and names that look like other
// YAML types.
func TestPublishedBackendKeepsEveryKey(t *testing.T) {
	c := written(t)
	for _, name := range []string{"007", "1e3", "null", "no", "0x1f"} {
		c.Backends = append(c.Backends, proxy.BackendConfig{Name: name, Address: "[::1]:5432"})
	}
	var s cluster.State
	publish(t, &s, c)
	got := publishedBackends(s.Hosts[0])
	for i := range got {
		got[i].Hosts = nil // an empty list is not nil
	}
	if !reflect.DeepEqual(got, c.Backends) {
		t.Errorf("got %+v, want %+v", got, c.Backends)
	}
	want := defaultBackend()
	want.Name = "a"
	if got := publishedBackends(cluster.Host{Backends: `[{"name": "a", "key_of_a_later_release": 1}]`}); !reflect.DeepEqual(got, []proxy.BackendConfig{want}) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestAllBackends(t *testing.T) {
	const rules = "failover: {mode: managed, synchronous: \"on\", synchronous_standbys: 2}\nbalance: {redirects: [{to: z}]}\nagent: {data_directory: /d, replication: {password_file: p}}"
	files := []*Config{
		partialFile(t, "h1", `{name: z, address: "z:1", agent: h1}, {name: remote, address: "r:1"}`, rules),
		partialFile(t, "h2", `{name: b, address: "b:1", agent: h2, weight: 0}`, rules),
		partialFile(t, "h3", `{name: a, address: "a:1", agent: h3}`, rules),
		partialFile(t, "w", ``, ""),
	}
	s := &cluster.State{Backends: []cluster.Backend{{Name: "z"}, {Name: "b"}}}
	for _, c := range files {
		publish(t, s, c)
	}
	check := func(c *Config, want string) {
		t.Helper()
		var got []string
		for _, b := range c.AllBackends(s) {
			got = append(got, b.Name+"="+b.Address)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s has %q, want %q", c.Name, got, want)
		}
	}
	for _, c := range files {
		check(c, "z=z:1 b=b:1 a=a:1 remote=r:1")
	}
	lister := partialFile(t, "w", `{name: other, address: "x:1", agent: h3}`, "")
	check(lister, "z=z:1 b=b:1 other=x:1 remote=r:1")
	s.Hosts[1] = cluster.Host{Name: "h3", Removed: true}
	check(lister, "z=z:1 b=b:1 remote=r:1")
	check(files[2], "z=z:1 b=b:1 a=a:1 remote=r:1")
}

// TestReloadChangesMembers checks that a reload applies the list of members, except for the own witness flag.
func TestReloadChangesMembers(t *testing.T) {
	old, next := partialFile(t, "h1", "", ""), partialFile(t, "h1", "", "")
	next.Watchdog.Members = append(next.Watchdog.Members, watchdog.Member{Name: "w", Witness: true})
	if _, restart := compare(old, next); len(restart) > 0 || len(AfterReload(old, next).Watchdog.Members) != 2 {
		t.Errorf("the new member is not in effect; restart for %q", restart)
	}
	next.Member().Witness = true
	now := AfterReload(old, next)
	if _, restart := compare(now, next); len(restart) == 0 || now.Witness() {
		t.Error("the member has become a witness without a restart")
	}
}

// TestTwoHostsIsAcceptedEverywhere checks the files in which watchdog.two_hosts has no effect.
func TestTwoHostsIsAcceptedEverywhere(t *testing.T) {
	const h1, h2 = `{name: h1, address: "a:1"}`, `, {name: h2, address: "b:1"}`
	for _, tc := range []struct{ members, mode string }{
		{h1, "managed"}, {h1 + h2 + `, {name: h3, address: "c:1"}`, "managed"}, {h1 + `, {name: w, address: "c:1", witness: true}`, "managed"}, {h1 + h2, "external"},
	} {
		for _, value := range []string{"primary_continues", "fence"} {
			f := Parse("pgproxy.yaml", []byte("name: h1\nbackends: [{name: h1, address: \"a:5432\"}]\nfailover: {mode: "+tc.mode+
				"}\nwatchdog: {listen: \"*:1\", secret_file: s, two_hosts: "+value+", members: ["+tc.members+"]}"))
			if len(f.Faults) > 0 || f.Config.ListsTwoHosts() {
				t.Errorf("%s with %+v: got the errors %v, want the key to be ignored", value, tc, f.Faults)
			}
		}
	}
}
