package configs

import (
	"reflect"
	"slices"
	"strings"
	"testing"
)

func parseValid(t *testing.T, text string) *Config {
	t.Helper()
	f := Parse("/etc/pgproxy/pgproxy.yaml", []byte(text))
	if len(f.Faults)+len(f.Warnings) > 0 {
		t.Fatalf("%s\nfaults:\n%v\nwarnings:\n%v", text, f.Faults, f.Warnings)
	}
	return f.Config
}

// TestClusterInheritsKeyByKey checks that a cluster equals a file of its own in which both levels are merged,
// wherever clusters stands in the file.
func TestClusterInheritsKeyByKey(t *testing.T) {
	const top = `backends: [{name: h1, address: "h1:5432"}]
failover: {mode: off, fence_after: 1m}
auth: {cache: 1s, stats_users: [a, b], hba_file: top.hba}
backend_tls: {mode: require}
monitor: {user: watcher, password_file: top.password}
health: {interval: 3s, retries: 7}
pool: {mode: transaction, size: 7}
balance: {max_lag: 1s, read_functions: [f]}
hold: {drain: 2s}
limits: [{user: a, query: 1s}]
`
	const clusters = `clusters:
  - name: own
    backends: [{name: b1, address: "b1:5432"}]
    auth: {stats_users: [c]}
    monitor: {password_file: own.password}
    health: {retries: 0}
    pool: {size: 3}
    balance: {mode: false, cache_size: 1MB}
    limits: [{idle: 1s}]
  - {name: plain, backends: [{name: h1, address: "c1:5432"}]}
`
	merged := parseValid(t, `backends: [{name: b1, address: "b1:5432"}]
failover: {mode: external}
auth: {cache: 1s, stats_users: [c], hba_file: top.hba}
backend_tls: {mode: require}
monitor: {user: watcher, password_file: own.password}
health: {interval: 3s, retries: 0}
pool: {mode: transaction, size: 3}
balance: {max_lag: 1s, read_functions: [f], mode: off, cache_size: 1048576}
hold: {drain: 2s}
limits: [{idle: 1s}]
`)
	alone := parseValid(t, top)
	own, plain := ClusterConfig{Name: "own"}, ClusterConfig{Name: "plain"}
	own.setSections(merged)
	plain.setSections(parseValid(t, strings.NewReplacer("h1:", "c1:", "off, fence_after: 1m", "external").Replace(top)))
	for _, text := range []string{top + clusters, clusters + top} {
		c := parseValid(t, text)
		if want := []ClusterConfig{own, plain}; !reflect.DeepEqual(c.Clusters, want) {
			t.Errorf("got\n%+v\nwant\n%+v", c.Clusters, want)
		}
		if got := c.ForCluster(c.Cluster("own")).DataDir; got != "/var/lib/pgproxy/clusters/own" {
			t.Errorf("the data directory is %s", got)
		}
		if c.Clusters = nil; !reflect.DeepEqual(c, alone) {
			t.Errorf("the clusters changed the top level to %+v", c)
		}
	}
}

// TestClusterSectionsAreCopied checks that no section of ClusterConfig is missing from the lists and from the
// functions that copy the sections.
func TestClusterSectionsAreCopied(t *testing.T) {
	c := written(t)
	var entry ClusterConfig
	entry.setSections(c)
	top, copied := reflect.ValueOf(*c), reflect.ValueOf(*Default().ForCluster(&entry))
	for key := range fieldsOf(reflect.TypeFor[ClusterConfig]()) {
		if key == "name" || key == "max_clients" {
			continue
		}
		i := fieldsOf(top.Type())[key]
		if !slices.Contains(slices.Concat(inheritedSections, ownSections), key) || !reflect.DeepEqual(top.Field(i).Interface(), copied.Field(i).Interface()) {
			t.Errorf("%s is not listed or not copied", key)
		}
	}
}

func TestClusterErrorsNameThePlace(t *testing.T) {
	const servers = `backends: [{name: b1, address: "b1:5432"}]`
	for text, want := range map[string][]string{
		"clusters: []": {"1:1: backends: at least one backend is needed"},
		"clusters:\n- {" + servers + "}\n- {name: main, max_clients: -1, " + servers + "}\n- {name: ../x, " + servers + "}": {
			"2:3: clusters[0].name: missing",
			`3:4: clusters[1].name: "main" is the name of the cluster in the top-level backends`,
			"3:16: clusters[1].max_clients: want 0 to 1000000, got -1",
			`4:4: clusters[2].name: want at most 63 letters, digits, dots, dashes and underscores, got "../x"`,
		},
		"clusters:\n- {name: a, " + servers + "}\n- {name: a}": {
			"3:3: clusters[1].backends: at least one backend is needed",
			`3:4: clusters[1].name: "a" is already used by clusters[0]`,
		},
		"clusters:\n- name: a\n  failover: {mode: managed}\n  vip: []\n  backends: [{name: b1, address: b1, agent: x}]": {
			"3:14: clusters[0].failover.mode: managed is not possible here: pgproxy manages only the servers in the top-level backends",
			"4:3: clusters[0].vip: unknown key",
			`5:25: clusters[0].backends[0].address: want host:port, got "b1": missing port in address`,
			"5:38: clusters[0].backends[0].agent: is not possible here: pgproxy manages only the servers in the top-level backends",
		},
		// An invalid default is reported once, however many clusters inherit it.
		"log: {level: x}\npool: {connects: 0}\nclusters:\n- {name: a, " + servers + "}\n- {name: b, pool: {idle: x}, " + servers + "}": {
			`1:7: log.level: want debug | info | warn | error, got "x"`,
			"2:8: pool.connects: want 1 to 1000, got 0",
			`5:20: clusters[1].pool.idle: want a duration such as 500ms, 10s or 1m30s, got "x"`,
		},
		"pool: {min: 5}\nclusters:\n- {name: a, pool: {size: 2}, " + servers + "}": {
			"3:13: clusters[0].pool.min: want 0 to 2, got 5 (inherited from the top level)",
		},
	} {
		if got := Parse("f", []byte(text)).Faults.Error(); got != "f:"+strings.Join(want, "\nf:") {
			t.Errorf("%s\ngot\n%s\nwant\n%s", text, got, strings.Join(want, "\n"))
		}
	}
}

// TestCompareClusters checks that a reload identifies clusters by name, not by position.
func TestCompareClusters(t *testing.T) {
	entry := func(name, more string) string {
		return "- {name: " + name + `, backends: [{name: b1, address: "b1:5432"}]` + more + "}\n"
	}
	old := parseValid(t, "clusters:\n"+entry("a.1", "")+entry("b", "")+entry("c", ""))
	next := parseValid(t, "clusters:\n"+entry("d", "")+entry("c", ", pool: {size: 3}, failover: {mode: off}")+entry("b", ""))
	changed, restart := compare(old, next)
	const want = "clusters[a.1] removed, clusters[c].failover.mode external -> off, clusters[c].pool.size 50 -> 3, clusters[d] added"
	if got := strings.Join(Explain(old, next, changed), ", "); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	later, _ := compare(AfterReload(old, next), next)
	if want := []string{"clusters[c].failover.mode"}; !slices.Equal(restart, want) || !slices.Equal(later, want) {
		t.Errorf("a restart is announced for %q and needed for %q, want %q", restart, later, want)
	}
}
