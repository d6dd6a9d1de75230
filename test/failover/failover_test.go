package failover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
	"github.com/pgproxy/pgproxy/test/failover/installation"
	"github.com/pgproxy/pgproxy/test/failover/scenario"
)

// startTimeout limits the time to start a test cluster on a busy machine.
const startTimeout = 2 * time.Minute

// reportLines is the number of lines that a failed test prints from each log.
const reportLines = 80

// sparingly paces a long wait whose check starts a process. At the default pace, such checks cost more CPU time than
// the cluster itself.
var sparingly = await.Every(200 * time.Millisecond)

// programs holds the paths of the binaries, which are built once for all tests.
var programs installation.Programs

func TestMain(m *testing.M) {
	os.Exit(func() int {
		dir, err := os.MkdirTemp("", "pgproxy-failover-")
		if err == nil {
			defer os.RemoveAll(dir)
			programs, err = installation.Build(context.Background(), dir)
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		// Many tests start their timers before their cluster, so the whole suite holds the lock.
		unlock, err := suitelock.Acquire(context.Background())
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		defer unlock()
		return m.Run()
	}())
}

// These settings make the cluster tolerate a slow test machine. All hosts share one machine, so they all
// stall together. A stall of a second must not change the leader or expire a lease, and an operator must have
// time to restart a server. As in the defaults, a lease lasts five heartbeats: an election can begin after
// three, and a quarter of the lease may already have passed.
const (
	steadyWatchdog = "heartbeat: 1s\nleader_lease: 1s\nlease: 5s\n"
	steadyFailover = "failover: {restart_wait: 1m, start_wait: 5m}\n"
	// memory is the directory for the members' data. It is in RAM because a leader exits if its disk holds up
	// a failover, which can happen on a test machine.
	memory = "/dev/shm"
)

// start starts a cluster that is stopped when the test ends. If the test fails, the cluster's logs are
// printed.
func start(ctx context.Context, t *testing.T, o rig.Options) *installation.Installation {
	t.Helper()
	o.Watchdog += steadyWatchdog
	return startWithTimers(ctx, t, o)
}

// startWithTimers is like start, but takes the watchdog's timers from o. With pairWatchdog there is no tolerance,
// which would outlast that short lease and only delay the test.
func startWithTimers(ctx context.Context, t *testing.T, o rig.Options) *installation.Installation {
	t.Helper()
	if !strings.Contains(o.Sections, "failover:") {
		o.Sections += steadyFailover
	}
	if strings.HasPrefix(o.Watchdog, pairWatchdog) {
		o.Tolerance = "0s"
	}
	o.Data = memory
	in := startWithin(ctx, t, o)
	t.Cleanup(func() {
		if t.Failed() || t.Skipped() { // package late skips a test that will be retried
			t.Log(in.Report(context.WithoutCancel(ctx), reportLines))
		}
		end(t, in)
	})
	return in
}

// end stops a cluster. It fails the test if any pgproxy panicked, even if the test only exceeded a time
// limit.
func end(t *testing.T, in *installation.Installation) {
	t.Helper()
	if err := errors.Join(in.Panicked(), in.Close()); err != nil {
		t.Error(err)
	}
}

func startWithin(ctx context.Context, t *testing.T, o rig.Options) (in *installation.Installation) {
	t.Helper()
	if err := late.Within(ctx, startTimeout, func(ctx context.Context) (err error) {
		in, err = installation.Start(ctx, programs, o)
		return err
	}); err != nil {
		late.Fatal(t, err)
	}
	return in
}

// TestRunningInstallation runs the tests of problems, reloads, a graceful stop and the status page on one
// shared cluster.
func TestRunningInstallation(t *testing.T) {
	t.Parallel()
	token, tokenFile := newToken(t)
	in := start(t.Context(), t, rig.Options{PCPKeys: "token_file: " + tokenFile, Drain: "1m", Sections: "hold: {drain: 1m}\n", Settings: map[string]string{"archive_mode": "on", "archive_command": "true"}})
	run := func(what string, test func(context.Context, *testing.T, *installation.Installation)) {
		t.Run(what, func(t *testing.T) {
			// each subtest has its own timeout, in case an earlier one was slow
			ctx, cancel := context.WithTimeout(t.Context(), 2*startTimeout)
			defer cancel()
			test(ctx, t, in)
		})
	}
	run("what is wrong", testProblems)
	run("reload of three members", testReload)
	run("reload of addresses", testReloadOfAddresses)
	run("stop of the holder", testStopOfTheHolder)
	run("status page", func(ctx context.Context, t *testing.T, in *installation.Installation) { testPage(ctx, t, in, token) })
}

func TestThreeHosts(t *testing.T) {
	t.Parallel()
	runAll(t, rig.Options{Servers: 3}, func(s scenario.Scenario) bool { return !s.Rare })
}

func TestRareFailures(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	runAll(t, rig.Options{Servers: 3}, func(s scenario.Scenario) bool { return s.Rare && !overloads(s) && !suspends(s) })
}

// suspends selects about half of the rare scenarios, which would take too long on one cluster.
func suspends(s scenario.Scenario) bool {
	return s.Rare && (strings.HasPrefix(s.Name, "freeze-") || strings.HasPrefix(s.Name, "pause-"))
}

func TestSuspendedProcesses(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	runAll(t, rig.Options{Servers: 3}, suspends)
}

// overloads reports whether a scenario keeps all CPUs busy, so that no other cluster may run next to it.
func overloads(s scenario.Scenario) bool { return s.Name == "overload" }

func TestOverloadedPrimary(t *testing.T) {
	pgtest.Long(t)
	runAll(t, rig.Options{Servers: 3}, overloads)
}

func TestTwoHostsAndWitness(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	runAll(t, rig.Options{Servers: 2, Witness: true}, func(s scenario.Scenario) bool { return s.Servers < 3 && !overloads(s) && !suspends(s) })
}

func TestTwoHostsSuspended(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	runAll(t, rig.Options{Servers: 2, Witness: true}, func(s scenario.Scenario) bool { return s.Servers < 3 && suspends(s) })
}

func TestTwoHostsOverloaded(t *testing.T) {
	pgtest.Long(t)
	runAll(t, rig.Options{Servers: 2, Witness: true}, overloads)
}

// runAll runs the scenarios that which selects. They share one cluster until one of them fails, because a
// successful scenario leaves the cluster healthy.
func runAll(t *testing.T, o rig.Options, which func(scenario.Scenario) bool) {
	o.Watchdog, o.Sections, o.Data = steadyWatchdog, steadyFailover, memory
	var in *installation.Installation
	stop := func() {
		if in != nil {
			end(t, in)
			in = nil
		}
	}
	t.Cleanup(stop)
	for i, s := range scenario.All() {
		if !which(s) {
			continue
		}
		t.Run(s.Name, func(t *testing.T) {
			o := o
			if s.Rig != nil {
				stop()
				defer stop()
				s.Rig(&o)
			}
			if in == nil {
				in = startWithin(t.Context(), t, o)
			}
			res, err := s.Execute(t.Context(), in.Cluster, i, t.Logf)
			t.Log(&res)
			if err != nil {
				t.Log(in.Report(context.WithoutCancel(t.Context()), reportLines))
				stop()
				late.Fatal(t, fmt.Errorf("%s: %w", s.What, err))
			}
		})
	}
}
