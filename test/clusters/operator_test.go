package clusters

import (
	"encoding/json"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/browser"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestOperatorSeesEveryCluster runs a healthy cluster, one whose server is down, and one whose data directory is
// damaged, without top-level backends.
func TestOperatorSeesEveryCluster(t *testing.T) {
	t.Parallel()
	servers := startCluster(t, pgtest.Options{})
	shop, damaged := "{name: shop, "+backends(servers)+"}", "{name: damaged, "+backends(servers)+"}"
	down := `{name: down, backends: [{name: h1, address: "` + pgtest.FreePort(t).Address() + `"}]}`
	sections := func(clusters ...string) string {
		return "health: {timeout: 20s}\nauth: {stats_users: [" + pgtest.AppUser + "]}\nclusters: [" + strings.Join(clusters, ", ") + "]\n"
	}
	f := newLocalFront(t)
	f.write("data/clusters/damaged/raft.db", strings.Repeat("not a database", 10_000))
	f.start(exec.CommandContext, sections(shop, down, damaged)+"routes: ["+route("shop")+", "+route("damaged")+", {user: "+pgtest.AppUser+", cluster: down}]\n")
	expectServer(t, f.session("shop"), servers.Primary())

	if _, err := f.connect(t.Context(), "damaged"); err == nil || !strings.Contains(err.Error(), "57P03") {
		t.Errorf("a client of the damaged cluster got %v", err)
	}
	f.await(2, `\Ashop: +primary h1 .*\ndown: +NO PRIMARY.*\ndamaged: p1 CANNOT SERVE.*\n\n(.*\n)*down: h1: the server is down.*\n(.*\n)*damaged: .*damaged is damaged`, "status")
	f.expect(0, `\Aprimary h1`, "status", "--cluster", "shop")
	f.expect(1, `\ANO PRIMARY`, "status", "--cluster", "down")
	f.expect(2, `unknown cluster "x"; p1 has: shop, down, damaged`, "status", "--cluster", "x")
	f.expect(0, `^warning: cluster damaged: .* is damaged`, "check", f.path("pgproxy.yaml"))
	f.get(http.StatusOK, `\Aok\n(.*\n)*down: no backend is up\ndamaged: this member cannot serve`, "/readyz")
	f.get(http.StatusOK, `\Aok\n`, "/readyz/shop")
	f.get(http.StatusServiceUnavailable, "", "/readyz/down")
	f.get(http.StatusServiceUnavailable, "", "/readyz/damaged")
	metrics := f.get(http.StatusOK, `^pgproxy_problem{backend="",cluster="down",kind="no_primary",member=""} 1`, "/metrics")
	for _, wrong := range []string{`pgproxy_writes_available{cluster="main"}`, `cluster="main",kind="no_primary"`, "go_goroutines{"} {
		if strings.Contains(metrics, wrong) {
			t.Errorf("the metrics have %s", wrong)
		}
	}
	if public := f.get(http.StatusOK, "CANNOT SERVE", "/") + f.get(http.StatusOK, "CANNOT SERVE", "/clusters/damaged/"); strings.Contains(public, f.dir) {
		t.Errorf("the page shows an error text without the token:\n%s", public)
	}
	must(t, compare("the log", f.Log(), 0, 0, `level=ERROR .* cluster=damaged `))
	must(t, compare("the log", f.Log(), 0, 0, `"client refused" .* cluster=damaged `))

	console := f.session("pgbouncer") // down comes before shop and has a matching route, but must not check the password
	if got := mustQuery(t, console, "SHOW POOLS"); got != "shop/"+pgtest.AppDatabase {
		t.Errorf("the first pool in the console is %q", got)
	}
	must(t, console.Close(t.Context()))

	// A failed cluster starts again as soon as the cause is gone.
	must(t, os.Remove(f.path("data/clusters/damaged/raft.db")))
	f.await(1, `^damaged: primary h1`, "status")
	expectServer(t, f.session("damaged"), servers.Primary())

	for _, command := range []string{"pause", "resume", "detach h1", "attach h1", "adopt h1", "promote h1", "recover h1", "failover off", "kill 1"} {
		f.expect(1, "choose one with --cluster: shop, down, damaged", strings.Fields(command)...)
	}
	for _, query := range []string{"failover", "events -f", "events h1", "nodes --watch"} {
		f.expect(2, "choose one with --cluster: shop, down, damaged", strings.Fields(query)...)
	}
	for _, query := range []string{"nodes", "health", "pools", "sessions", "events", "history"} {
		f.expect(0, `\Acluster shop\n(.*\n)*cluster down\n(.*\n)*cluster damaged\n`, query)
	}
	type session struct{ Cluster, User string }
	var sessions []session
	must(t, json.Unmarshal([]byte(f.expect(0, "", "sessions", "-o", "json")), &sessions))
	if want := []session{{"shop", pgtest.AppUser}, {"damaged", pgtest.AppUser}}; !slices.Equal(sessions, want) {
		t.Errorf("the sessions are %v, want %v", sessions, want)
	}
	f.expect(1, "main has no backends", "pause", "--cluster", "main")
	f.expect(0, "paused", "pause", "--cluster", "damaged")
	f.expect(1, `\Ashop: +primary h1 [^;]*\n.*\ndamaged: .*PAUSED`, "status")
	expectServer(t, f.session("shop"), servers.Primary())
	t.Run("browser", func(t *testing.T) { testPage(t, "http://"+f.status+"/") })

	f.reload(sections(down), 0)
	f.get(http.StatusServiceUnavailable, `\Adown: no backend is up\n`, "/readyz")
	f.reload(sections(shop), 0)
	f.await(0, `\Ashop: primary h1 `, "status")
	f.expect(0, "paused", "pause") // a single cluster needs no --cluster
	f.expect(0, "PAUSED", "status", "--cluster", "shop")
}

// testPage follows the link from the overview to the paused cluster, and draws its bar of reads.
func testPage(t *testing.T, url string) {
	pgtest.Long(t)
	b, err := browser.Start(t.Context(), exec.CommandContext)
	must(t, err)
	defer func() { must(t, b.Close()) }()
	must(t, b.Open(t.Context(), url))
	must(t, b.Until(t.Context(), `[...document.links].some(a => a.textContent === 'damaged')`))
	var link string
	must(t, b.Eval(t.Context(), `[...document.links].find(a => a.textContent === 'damaged').href`, &link))
	must(t, b.Open(t.Context(), link))
	must(t, b.Until(t.Context(), `document.querySelector('#do')?.textContent.includes('pgproxy resume --cluster damaged')`))
	var bar string
	must(t, b.Eval(t.Context(), `((kept) => {
		points = [{reads: {transaction: 2}}, {reads: {transaction: 1, standby: 1}}];
		drawReads();
		points = kept;
		return [...document.querySelector('#shares').children].map(e => e.className + ' ' + e.style.flexGrow).join();
	})(points)`, &bar))
	if want := "standby 25,avoidable 75"; bar != want {
		t.Errorf("the bar of reads is %q, want %q", bar, want)
	}
	var shown string
	must(t, b.Eval(t.Context(), `((kept) => {
		state = structuredClone(kept);
		state.status.watchdog.members = [{name: 'a', state: 'lost', vip: ['x']}, {name: 'b', state: 'leader', vip: ['y']}];
		state.status.cut_off = {others: ['a'], takeover_on: 'b'};
		const shown = holders().map(m => m.name) + ': ' + verdict().act;
		state = kept;
		return shown;
	})(state)`, &shown))
	if want := "b: Open the page of a. If the lost hosts are off, run pgproxy takeover on b."; shown != want {
		t.Errorf("the holders and the advice after a loss are %q, want %q", shown, want)
	}
	if logged := b.Logged(); len(logged) > 0 {
		t.Errorf("the browser logged %q", logged)
	}
}
