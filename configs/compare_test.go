package configs

import (
	"fmt"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// atOnce lists the keys that a reload applies. "[]" stands for every item of a list.
var atOnce = strings.Fields(`
	listen.max_clients listen.tls.cert_file listen.tls.key_file listen.tls.ca_secret_file listen.tls.names listen.tls.client_ca_file listen.tls.mode
	listen.startup.timeout listen.startup.max_half_open listen.keepalive.idle listen.keepalive.interval
	listen.keepalive.count listen.drain listen.on_failover listen.read_only listen.read_only_fallback listen.proxy_protocol
	auth.networks metrics.networks metrics.by_user auth.hba_file auth.ident_file auth.query auth.database auth.cache auth.password_file auth.stats_users auth.user_file auth.user_file_only
	backends[].name backends[].address backends[].weight backends[].agent backends[].max_connections backends[].storage
	backends[].hosts[].agent backends[].hosts[].address backends[].replication_address backends[].hosts[].replication_address
	backends[].failover_priority backends[].synchronous
	backend_tls.mode backend_tls.ca_file backend_tls.cert_file backend_tls.key_file
	monitor.user monitor.password_file monitor.database monitor.require_auth
	health.interval health.timeout health.retries
	pool.mode pool.bounded pool.size pool.min pool.wait pool.idle pool.lifetime pool.connects pool.statements pool.application_name_add_host
	pool.prepare_by_key pool.prepare[].user pool.prepare[].database pool.prepare[].except pool.prepare[].constants
	balance.mode balance.consistency balance.max_lag balance.transactions balance.repeatable_read balance.read_functions
	balance.write_functions balance.session_functions balance.primary_patterns balance.redirects[].user
	balance.redirects[].database balance.redirects[].application balance.redirects[].to balance.catalog_refresh
	balance.cache_size balance.catalog_memory
	failover.fence_after failover.restart_wait failover.start_wait failover.promote_wait failover.stop_wait
	failover.tolerance failover.max_loss failover.disk_wait failover.hung_after failover.slot_keep failover.restart_after_update
	failover.synchronous failover.synchronous_method failover.synchronous_standbys failover.synchronous_site failover.logical_slots
	failover.patroni.urls failover.patroni.backend_urls failover.patroni.user failover.patroni.password_file
	failover.patroni.ca_file failover.patroni.cert_file failover.patroni.key_file
	failover.patroni.timers.ttl failover.patroni.timers.loop_wait failover.patroni.timers.retry_timeout
	hold.timeout hold.drain hold.max_clients
	limits[].user limits[].database limits[].max_clients limits[].max_connections limits[].query
	limits[].transaction limits[].idle_in_transaction limits[].idle limits[].stalled
	on_event[].events on_event[].command on_event[].url on_event[].url_file on_event[].header_file on_event[].timeout on_event[].retries
	clusters[].max_clients unrouted
	routes[].database routes[].user routes[].server_name routes[].cluster routes[].dbname routes[].role routes[].password_file
	vip[].address vip[].interface vip[].mode vip[].role vip[].fallback vip[].check vip[].up vip[].down
	routes[].refuse routes[].read_only routes[].pool.mode routes[].pool.size routes[].pool.min routes[].pool.bounded
	watchdog.bootstrap watchdog.members[].name watchdog.members[].witness watchdog.members[].address watchdog.members[].other_addresses
	site log.level log.connections log.slow`)

// TestEveryKeyIsDecided checks that every key is classified as either applied by a reload or needing a
// restart.
func TestEveryKeyIsDecided(t *testing.T) {
	all := keys(reflect.TypeFor[Config](), "")
	for _, path := range all {
		if slices.ContainsFunc(all, func(other string) bool { return other != path && covers(path, other) }) {
			continue // a section or a list
		}
		if path == "clusters[].name" {
			continue // a cluster with another name is another cluster
		}
		if needsRestart(path) == (slices.Contains(atOnce, path) || slices.Contains(atOnce, inCluster(path))) {
			t.Errorf("%s: it counts after a restart, or at once: put it into one of the lists", path)
		}
	}
	for _, path := range slices.Concat(atOnce, restarts) {
		if !slices.Contains(all, path) {
			t.Errorf("%s is no key", path)
		}
	}
}

// written returns the reference file with all optional settings but clusters enabled, after replacing text in it.
func written(t *testing.T, replace ...string) *Config {
	t.Helper()
	text := uncommented()
	for i := 0; i < len(replace); i += 2 {
		if !strings.Contains(text, replace[i]) {
			t.Fatalf("no %q in the reference", replace[i])
		}
		text = strings.Replace(text, replace[i], replace[i+1], 1)
	}
	f := Parse("/etc/pgproxy/pgproxy.yaml", []byte(text))
	if len(f.Faults) > 0 {
		t.Fatal(f.Faults)
	}
	f.Config.Clusters = nil // they would repeat every change of an inherited key
	return f.Config
}

func compare(old, next *Config) (changed, restart []string) { return Differ(KeysOf(old), KeysOf(next)) }

func TestCompare(t *testing.T) {
	old := written(t)
	for _, tt := range []struct {
		replace          []string
		changed, restart string
	}{
		{nil, "", ""},
		{[]string{"max_clients: 10000", "max_clients: 5"}, "listen.max_clients", ""},
		{[]string{"  mode: session\n", "  mode: transaction\n"}, "pool.mode", ""},
		{[]string{`address: "10.77.0.13:5432", weight: 1`, `address: "10.77.0.13:5432", weight: 3`}, "backends[1].weight", ""},
		{[]string{`  - {name: h1, address: "127.0.0.1:5432", weight: 1}` + "\n", ""}, "backends", ""},
		{
			[]string{ // this member is the agent of another backend
				"{agent: h2,", "{name: d2, agent: h2, storage: drbd,", "{agent: h4,", "{name: h4, agent: h4, storage: drbd,",
				"  - name: db\n    storage: drbd\n    hosts:\n      -", "  -", "      - {name: h4", "  - {name: h4",
			},
			"agent backends[2].name", "agent",
		},
		{[]string{"  level: info", "  level: debug", "  format: text", "  format: json"}, "log.format log.level", "log.format"},
		{[]string{"  read_functions: []", "  read_functions: [a, b]"}, "balance.read_functions", ""},
		{[]string{"interface: eth0", "interface: eth1"}, "vip[0].interface", ""},
		{[]string{"lease: 1s", "lease: 2s"}, "watchdog.lease", "watchdog.lease"},
		{[]string{"10.77.0.13:9000", "10.77.0.23:9000"}, "watchdog.members[2].address", ""},
		{[]string{"10.79.0.11:9000", "10.79.0.21:9000", "lease: 1s", "lease: 2s"}, "watchdog.lease watchdog.members[0].other_addresses", "watchdog.lease"},
	} {
		next := written(t, tt.replace...)
		changed, restart := compare(old, next)
		if got := strings.Join(changed, " "); got != tt.changed {
			t.Errorf("%q: changed %q, want %q", tt.replace, got, tt.changed)
		}
		if got := strings.Join(restart, " "); got != tt.restart {
			t.Errorf("%q: restart for %q, want %q", tt.replace, got, tt.restart)
		}
		// After the reload, the configuration in effect must differ from the file only in keys that need a
		// restart, and from the previous configuration only in the other keys.
		in := AfterReload(old, next)
		if later, _ := compare(in, next); !slices.Contains(restart, "agent") && !slices.Equal(later, restart) {
			t.Errorf("%q: in force, and not as the file has it: %q", tt.replace, later)
		}
		if _, late := compare(old, in); !slices.Contains(restart, "agent") && len(late) > 0 {
			t.Errorf("%q: taken without a restart: %q", tt.replace, late)
		}
	}
}

// TestExplain checks that a change shows short values next to the key, but not whole lists or sections.
func TestExplain(t *testing.T) {
	old := written(t)
	next := *old
	next.Pool.Size, next.Pool.Idle, next.Listen.TLS.CertFile = 3, 90*time.Minute, "/a.crt"
	for _, c := range []*Config{old, &next} {
		c.VIP = []vip.Config{{Up: []string{"route", "--token", strconv.Itoa(c.Pool.Size)}}}
	}
	next.Auth.Query = "SELECT " + strings.Repeat("x", longestValue)
	next.Backends, next.Agent = next.Backends[:1], nil
	changed, _ := compare(old, &next)
	got := Explain(old, &next, changed)
	want := []string{
		"agent", "auth.query", "backends", `listen.tls.cert_file "" -> /a.crt`,
		"pool.idle " + short(old.Pool.Idle) + " -> 1h30m", fmt.Sprintf("pool.size %d -> 3", old.Pool.Size), "vip[0].up",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestCompareSections checks that an omitted section counts as a single difference.
func TestCompareSections(t *testing.T) {
	old, next := written(t), written(t)
	next.Watchdog, next.VIP = nil, nil
	changed, restart := compare(old, next)
	if want := []string{"vip", "watchdog"}; !slices.Equal(changed, want) || !slices.Equal(restart, want[1:]) {
		t.Errorf("changed %q, restart %q", changed, restart)
	}
	if in := AfterReload(old, next); in.Watchdog != old.Watchdog || len(in.VIP) != 0 {
		t.Errorf("in force: %+v, %+v", in.Watchdog, in.VIP)
	}
}

// TestDocumentedRestarts checks that docs/configuration.md lists exactly the keys that need a restart.
func TestDocumentedRestarts(t *testing.T) {
	page, err := os.ReadFile("../docs/configuration.md")
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(string(page), "\n| key | reason |\n|---|---|\n")
	var documented []string
	for line := range strings.Lines(table) {
		if !strings.HasPrefix(line, "| ") {
			break
		}
		for _, m := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(strings.Split(line, "|")[1], -1) {
			documented = append(documented, m[1])
		}
	}
	if !slices.Equal(documented, restarts) {
		t.Errorf("documented %v, want %v", documented, restarts)
	}
}
