package failover

import (
	"cmp"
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

// TestUpgrade performs a rolling upgrade from each released version while a client writes. It kills the
// primary between the upgrades of the members. For the newest release, a problem stands during each upgrade.
func TestUpgrade(t *testing.T) {
	pgtest.Long(t)
	for i, commit := range installation.Released {
		options := rig.Options{Servers: 3}
		if i < len(installation.Released)-2 { // the two oldest releases do not support failover.synchronous
			options.Sections = synchronousFailover("on")
		}
		t.Run(commit, func(t *testing.T) { upgrade(t, commit, options) })
	}
}

func upgrade(t *testing.T, commit string, options rig.Options) {
	old, err := installation.BuildReleased(t.Context(), t.TempDir(), commit)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	next := programs.Proxy
	programs.Proxy = old
	defer func() { programs.Proxy = next }()
	in := start(ctx, t, options)
	if err := in.Install(next); err != nil {
		t.Fatal(err)
	}
	w := startWriter(ctx, t, in.Cluster)
	for i, h := range in.Hosts {
		if commit == installation.Released[0] {
			replaceWithProblem(ctx, t, in, h, old, next)
		} else {
			replace(ctx, t, h, func() {})
		}
		// Ask the new member itself, because the others may not have noticed yet that it was stopped.
		await.Until(t, h.Name+" is replaced and sees a healthy cluster", h.Healthy)
		if i == 2 {
			break
		}
		switch commit {
		case "23eb097f", "e27c3eeb", "ddae22a9", "6cbb44bb":
			checkMixedSharing(configTest{restartTest{t, in}}, i+1)
		case "3513649a":
			checkMixedConfig(configTest{restartTest{t, in}})
		}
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
			late.Fatal(t, fmt.Errorf("%d members are replaced, and the primary was killed: %w", i+1, err))
		}
	}
	if options.Sections != "" {
		await.Until(t, "only the standby's unique name confirms commits", func(ctx context.Context) error {
			const renamed = `SELECT current_setting('synchronous_standby_names') ~ '^FIRST 1 \("h._[0-9a-f]{8}"\)$'`
			w.AwaitWrite(time.Now())
			got, err := in.Primaries(ctx)[0].Query(ctx, renamed)
			return cmp.Or(err, await.Equal(got, "t"))
		})
	}
	w.AwaitWrite(time.Now())
	w.Finish(lostAtMost)
}

// checkMixedSharing checks that both h1, which is upgraded, and h3, which runs 1.1.0 or later, can change a setting on
// all hosts. Each round uses other values.
func checkMixedSharing(t configTest, round int) {
	for i, name := range []string{"h1", "h3"} {
		value := fmt.Sprintf("%d%dMB", round, i)
		t.run(t.in.Host(name), "config set postgresql.work_mem="+value, true)
		t.expect("work_mem", value)
	}
}

// checkMixedConfig checks the config commands while h1 is upgraded, and h3 runs 1.0.1, which lacks them.
func checkMixedConfig(t configTest) {
	h1, h3 := t.in.Host("h1"), t.in.Host("h3")
	t.run(h1, "config set pool.size=7", false, "requires all members to run release 1.1.0 or later")
	t.run(h3, "config set pool.size=7", false, "this member runs an earlier release")
	t.run(h1, "config diff", false, "no differences", "h3 was not fully compared")
	for _, h := range t.in.Hosts {
		var out string
		await.True(t, h.Name+" reports no problem", func() bool {
			status, err := h.PCP(t.Context(), "status", "-o", "json")
			out = status
			return err == nil
		})
		if strings.Contains(out, "_differ") {
			t.Errorf("the status of %s is %s, want no difference", h.Name, out)
		}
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

// lostAtMost is the number of acknowledged rows that the test may lose by killing primaries, because
// replication can be asynchronous.
const lostAtMost = 2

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
