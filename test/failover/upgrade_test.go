package failover

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

// startRelease starts a cluster of a released commit, and installs the new program for the members' next start. It
// also returns the released program.
func startRelease(t *testing.T, commit, sections string) (ctx context.Context, in *installation.Installation, old string) {
	old, err := installation.BuildReleased(t.Context(), t.TempDir(), commit)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)
	next := programs.Proxy
	programs.Proxy = old
	defer func() { programs.Proxy = next }()
	in = start(ctx, t, rig.Options{Servers: 3, Sections: sections})
	if err := in.Install(next); err != nil {
		t.Fatal(err)
	}
	return ctx, in, old
}

// TestUpgrade performs a rolling upgrade from the last release while a client writes. A problem stands during each
// member's upgrade, and the test kills the primary between them.
func TestUpgrade(t *testing.T) {
	pgtest.Long(t)
	ctx, in, old := startRelease(t, installation.LastRelease, synchronousFailover("on"))
	w := startWriter(ctx, t, in.Cluster)
	for i, h := range in.Hosts {
		replaceWithProblem(ctx, t, in, h, old, programs.Proxy)
		// Ask the new member itself, because the others may not have noticed yet that it was stopped.
		await.Until(t, h.Name+" is replaced and sees a healthy cluster", h.Healthy)
		if i == 2 {
			break
		}
		checkMixedSharing(configTest{restartTest{t, in}}, i+1)
		configTest{restartTest{t, in}}.run(h, "config set auth.networks=[10.9.0.0/16]", false, "only after all members")
		failOver(ctx, t, in, w)
	}
	await.True(t, "status names the command that narrows the recorded access", func() bool {
		out, _ := in.Hosts[0].PCP(ctx, "status") // Only the text matters.
		return strings.Contains(out, "pgproxy config set 'auth.networks=")
	})
	w.AwaitWrite(time.Now())
	w.Finish(0)
}

// TestUpgradeBecomesProtected upgrades a cluster of 1.5.0 with the default settings while a client writes. Replication
// must stay asynchronous until the last member is upgraded, and must then become synchronous without an error or a long pause.
func TestUpgradeBecomesProtected(t *testing.T) {
	pgtest.Long(t)
	ctx, in, _ := startRelease(t, "4f94e6fb", "")
	c, h1, last := configTest{restartTest{t, in}}, in.Host("h1"), in.Host("h3")
	for _, h := range []*rig.Host{h1, in.Host("h2")} {
		replace(ctx, t, h, func() {})
		await.Until(t, h.Name+" is replaced and sees a healthy cluster", h.Healthy)
	}
	c.run(h1, "vip move "+in.VIP+" h1 --if-needed", true)
	await.Until(t, "h3 sees a healthy cluster", last.Healthy)
	if names, err := h1.Query(ctx, "SHOW synchronous_standby_names"); names != "" || err != nil {
		t.Fatalf("with a member of 1.5.0, synchronous_standby_names is %q (%v), want it empty", names, err)
	}

	w := startWriter(ctx, t, in.Cluster)
	w.AwaitWrite(time.Now())
	var began time.Time
	replace(ctx, t, last, func() {
		w.AwaitWrite(time.Now()) // The stop may cause an election, which is not in question.
		began = time.Now()
	})
	c.await(h1, "events -o json", "only the unique names can confirm commits")
	c.await(h1, "status", "would lose no commit")
	w.AwaitWrite(time.Now())
	a, err := w.Account(ctx, h1.QueryApp, began)
	c.must(err)
	if len(a.Failed)+len(a.Unknown)+a.Sessions > 0 {
		t.Errorf("the client has seen errors: %s", &a)
	}
	if limit := 2 * time.Second; a.Gap > limit {
		late.Fatal(t, &late.Error{Bound: limit, Err: fmt.Errorf("commits have paused for %v", a.Gap)})
	}
	c.must(late.Within(ctx, startTimeout, in.AwaitReady))
	failOver(ctx, t, in, w)
	w.Finish(0)
}

// failOver kills the primary, and waits until the writer and all servers have recovered.
func failOver(ctx context.Context, t *testing.T, in *installation.Installation, w *ledger.TestWriter) {
	t.Helper()
	primaries := in.Primaries(ctx)
	if len(primaries) != 1 {
		t.Fatalf("%d primaries", len(primaries))
	}
	w.AwaitWrite(time.Now())
	if err := primaries[0].KillServer(); err != nil {
		t.Fatal(err)
	}
	w.AwaitWrite(time.Now())
	if err := late.Within(ctx, startTimeout, in.AwaitReady); err != nil {
		late.Fatal(t, fmt.Errorf("the primary was killed: %w", err))
	}
}

// TestUpgradeByStopAndStart upgrades a cluster of 1.1.0 as docs/old-releases.md describes, after an attempt to upgrade
// it one host at a time.
func TestUpgradeByStopAndStart(t *testing.T) {
	pgtest.Long(t)
	ctx, in, old := startRelease(t, "6cbb44bb", synchronousFailover("on"))
	c := configTest{restartTest{t, in}}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	w := startWriter(ctx, t, in.Cluster)
	primary, h1, h3 := in.Host("h2"), in.Host("h1"), in.Host("h3")
	c.run(h1, "config set postgresql.work_mem=17MB", true)
	c.expect("work_mem", "17MB")
	c.run(h1, "promote h2 --yes", true)
	must(late.Within(ctx, startTimeout, in.AwaitReady))
	const postmaster = "SELECT pg_postmaster_start_time()::text"
	started, err := primary.Query(ctx, postmaster)
	must(err)

	for _, h := range []*rig.Host{h3, primary} {
		replace(ctx, t, h, func() {})
		await.True(t, h.Name+" refuses to start", func() bool { return len(h.MemberProcesses()) == 0 })
		if log := h.MemberLogEnd(); !strings.Contains(log, "stop pgproxy on all hosts, the primary's first") {
			t.Fatalf("the log of %s ends without the advice:\n%s", h.Name, log)
		}
		w.AwaitWrite(time.Now())
		must(in.Install(old))
		must(h.StartMember())
		must(late.Within(ctx, startTimeout, in.AwaitReady))
		must(in.Install(programs.Proxy))
	}

	history := func() (all []struct{ At, Kind, From, To string }) {
		must(json.Unmarshal([]byte(c.run(h1, "history -o json", true)), &all))
		return all
	}
	before := history()
	for _, h := range []*rig.Host{primary, h1, h3} {
		must(h.StopMember(ctx))
	}
	for _, h := range in.Hosts {
		must(h.StartMember())
	}
	for _, h := range in.Hosts {
		await.Until(t, h.Name+" sees a healthy cluster", h.Healthy)
	}
	must(in.ShowsPrimary(ctx, primary))
	if got, err := primary.Query(ctx, postmaster); err != nil || got != started {
		t.Errorf("the primary has started at %s (%v), want %s", got, err, started)
	}
	after := history()
	for _, change := range before {
		if !slices.Contains(after, change) {
			t.Errorf("the history %v lacks %v", after, change)
		}
	}
	if !slices.ContainsFunc(before, func(c struct{ At, Kind, From, To string }) bool { return c.From == "h1" && c.To == "h2" }) {
		t.Errorf("the history %v lacks the switchover", before)
	}
	c.run(h3, "config show", true, "17MB")
	c.run(h3, "events -o json", true, "format 13")
	c.await(h3, "events -o json", "format 14")
	failOver(ctx, t, in, w)
	c.expect("work_mem", "17MB")
	w.Finish(0)
}

// checkMixedSharing checks that both h1, which is upgraded, and h3, which is not, can change a setting on
// all hosts. Each round uses other values.
func checkMixedSharing(t configTest, round int) {
	for i, name := range []string{"h1", "h3"} {
		value := fmt.Sprintf("%d%dMB", round, i)
		t.run(t.in.Host(name), "config set postgresql.work_mem="+value, true)
		t.expect("work_mem", value)
	}
}

// replace restarts the member on h with the installed program, and calls meanwhile while the member is stopped.
func replace(ctx context.Context, t *testing.T, h *rig.Host, meanwhile func()) {
	t.Helper()
	if err := h.StopMember(ctx); err != nil {
		t.Fatal(err)
	}
	meanwhile()
	if err := h.StartMember(); err != nil {
		t.Fatal(err)
	}
}

// replaceWithProblem replaces the member on h while a standby is detached for too long. Each of the programs must list
// that problem, and the stopped member, exactly once on every running member.
func replaceWithProblem(ctx context.Context, t *testing.T, in *installation.Installation, h *rig.Host, programs ...string) {
	t.Helper()
	primaries := in.Primaries(ctx)
	standby := in.Hosts[slices.IndexFunc(in.Hosts, func(h *rig.Host) bool { return !slices.Contains(primaries, h) })].Name
	others := slices.DeleteFunc(slices.Clone(in.Hosts), func(other *rig.Host) bool { return other == h })
	awaitListed := func(hosts []*rig.Host, want ...string) {
		t.Helper()
		for _, asked := range hosts {
			for _, program := range programs {
				await.True(t, fmt.Sprintf("%s lists %q on %s", program, want, asked.Name), func() bool {
					return slices.Equal(listedProblems(ctx, asked, program, "detached", "member_lost"), want)
				})
			}
		}
	}
	if _, err := h.PCP(ctx, "detach", standby, "--for", "1s"); err != nil {
		t.Fatal(err)
	}
	replace(ctx, t, h, func() { awaitListed(others, "detached "+standby, "member_lost "+h.Name) })
	awaitListed(in.Hosts, "detached "+standby)
	if _, err := h.PCP(ctx, "attach", standby); err != nil {
		t.Fatal(err)
	}
}

// listedProblems runs the status command of a program on h, and returns the kind and the subject of each problem of the
// given kinds. It returns nil unless the command exits with 1.
func listedProblems(ctx context.Context, h *rig.Host, program string, kinds ...string) (all []string) {
	cmd := h.Net.Command(ctx, program, "--socket", h.PCPSocket(), "status", "-o", "json")
	out, _ := cmd.Output() // the exit status is checked below
	var status struct {
		Trouble []struct{ Kind, Node, Member string }
	}
	if cmd.ProcessState.ExitCode() != 1 || json.Unmarshal(out, &status) != nil {
		return nil
	}
	for _, p := range status.Trouble {
		if slices.Contains(kinds, p.Kind) {
			all = append(all, p.Kind+" "+p.Node+p.Member)
		}
	}
	return all
}

// startWriter starts a client that inserts rows through the virtual IP as fast as it can.
func startWriter(ctx context.Context, t *testing.T, c *rig.Cluster) *ledger.TestWriter {
	t.Helper()
	connect := ledger.Connect(func(ctx context.Context) (*pgx.Conn, error) {
		return pgx.ConnectConfig(ctx, c.ClientConfig(c.VIP, rig.ProxyPort, 2*time.Second))
	})
	if err := connect.Exec(ctx, ledger.Table); err != nil {
		t.Fatal(err)
	}
	return ledger.StartForTest(t, startTimeout, ledger.Options{Name: "upgrade", Connect: connect, Every: time.Microsecond, Timeout: 30 * time.Second})
}
