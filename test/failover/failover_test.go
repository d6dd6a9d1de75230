package failover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/installation"
	"github.com/pgproxy/pgproxy/test/failover/scenario"
)

// startTimeout bounds the start of an installation on a loaded machine.
const startTimeout = 2 * time.Minute

// reportLines is how much of each log a failed test shows.
const reportLines = 80

// programs are built once for all tests.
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
		return m.Run()
	}())
}

// All hosts are on one machine, and where that stops for a second all of them do: it is to change no leader, to
// end no lease, and to leave an operator the time to start his server again. As in the defaults a lease is five heartbeats: an
// election may begin after three, and a quarter of the lease may have passed before.
const (
	steadyWatchdog = "heartbeat: 1s\nleader_lease: 1s\nlease: 5s\n"
	steadyFailover = "failover: {restart_wait: 1m, start_wait: 5m}\n"
	// memory holds what the members keep: a leader whose disk hangs for two seconds ends, and the disk of a
	// machine that tests may do that.
	memory = "/dev/shm"
)

// start starts an installation that ends with the test, and reports when that has failed.
func start(ctx context.Context, t *testing.T, o rig.Options) *installation.Installation {
	t.Helper()
	o.Watchdog += steadyWatchdog
	if !strings.Contains(o.Sections, "failover:") {
		o.Sections += steadyFailover
	}
	o.Data = memory
	in := startWithin(ctx, t, o)
	t.Cleanup(func() {
		if t.Failed() || t.Skipped() { // package late skips what is tried again
			t.Log(in.Report(context.WithoutCancel(ctx), reportLines))
		}
		end(t, in)
	})
	return in
}

// end ends an installation. No pgproxy of it may have panicked, also where a test was late.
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

// TestRunningInstallation has what breaks nothing, on one installation.
func TestRunningInstallation(t *testing.T) {
	token, tokenFile := newToken(t)
	in := start(t.Context(), t, rig.Options{PCPKeys: "token_file: " + tokenFile, Drain: "1m", Sections: "hold: {drain: 1m}\n", Settings: map[string]string{"archive_mode": "on", "archive_command": "true"}})
	run := func(what string, test func(context.Context, *testing.T, *installation.Installation)) {
		t.Run(what, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*startTimeout) // the one before may have been late
			defer cancel()
			test(ctx, t, in)
		})
	}
	run("what is wrong", testProblems)
	run("reload of three members", testReload)
	run("stop of the holder", testStopOfTheHolder)
	run("status page", func(ctx context.Context, t *testing.T, in *installation.Installation) { testPage(ctx, t, in, token) })
}

func TestThreeHosts(t *testing.T) {
	runAll(t, rig.Options{Servers: 3}, func(s scenario.Scenario) bool { return !s.Rare })
}

func TestRareFailures(t *testing.T) {
	pgtest.Long(t)
	runAll(t, rig.Options{Servers: 3}, func(s scenario.Scenario) bool { return s.Rare })
}

func TestTwoHostsAndWitness(t *testing.T) {
	pgtest.Long(t)
	runAll(t, rig.Options{Servers: 2, Witness: true}, func(s scenario.Scenario) bool { return s.Servers < 3 })
}

// runAll runs those scenarios: on one installation as long as nothing fails, for each leaves it as it should be.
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
