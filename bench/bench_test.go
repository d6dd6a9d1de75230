package main

import (
	"cmp"
	"errors"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"
)

func TestPercentilesOfAllThreads(t *testing.T) {
	// The columns are client_id, transaction_no, time, script_no, time_epoch and time_us.
	const log = "0 1 1000 0 1700000000 1\n0 2 3000 0 1700000000 2\n" +
		"1 1 2000 0 1700000000 3\n1 2 9000 0 1700000001 4\n1 3 4000 0 1700000001 5\n"
	const out = "number of transactions actually processed: 5\ninitial connection time = 20 ms\ntps = 2.5 (without initial connection time)\n"
	before := usage{at: time.Unix(1700000000, 2000), proxy: time.Second}
	after := usage{at: time.Unix(1700000001, 4000), proxy: time.Second + 500*time.Microsecond}
	m, err := pgbench{}.read(out, log, time.Second, before, after)
	if err != nil || m.Throughput != 2.5 || m.P50 != 3 || m.P99 != 4 {
		t.Errorf("%v a second, p50 %v, p99 %v, error %v; want 2.5, 3, 4 (the fourth of five)", m.Throughput, m.P50, m.P99, err)
	}
	if m.CPU != 250 {
		t.Errorf("%v us for each of the two that ended between the readings; want 250", m.CPU)
	}
	if _, err := (pgbench{}).read(out, log, 30*time.Millisecond, before, after); !errors.Is(err, errConnecting) {
		t.Errorf("a run of which two thirds went into connecting: %v", err)
	}
	if _, err := (pgbench{}).read(out, "", time.Second, before, after); err == nil {
		t.Error("no error without a log")
	}
}

func TestProxyHasChildren(t *testing.T) {
	// The shell waits for its child, which waits for its input to end.
	cmd := exec.Command("sh", "-c", "cat; true")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := stdin.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	if _, err := stdout.Read(make([]byte, 1)); err != nil { // The echo proves that cat is running.
		t.Fatal(err)
	}
	proxy := &system{cmd: cmd}
	group, _ := proxy.processes()
	if len(group) != 2 || group[0].PPID != group[1].PID && group[1].PPID != group[0].PID {
		t.Errorf("processes %v, want the shell and its child", group)
	}
	if cpu := cpuTime(group); cpu <= 0 {
		t.Errorf("CPU time %v", cpu)
	}
	if bytes, err := proxy.memory(); err != nil || bytes <= 0 {
		t.Errorf("memory %v, error %v", bytes, err)
	}
	if err := stdin.Close(); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Fatal(err)
	}
}

func TestMediansCount(t *testing.T) {
	var p report
	load := benchCase{name: "load", unit: "tx"}
	for _, tps := range []float64{90, 300, 100} {
		p.add(load, pgproxy, measurement{Throughput: tps, CPU: 10})
	}
	p.add(load, haproxy, measurement{Throughput: 50})
	p.add(load, haproxy, measurement{Err: "it ended"})
	if r := p.find("load", pgproxy); r.Throughput != 100 || r.CPU != 10 {
		t.Errorf("medians %v and %v, want 100 and 10", r.Throughput, r.CPU)
	}
	if r := p.find("load", haproxy); r.Err != "it ended" || r.Throughput != 0 {
		t.Errorf("one of two runs failed: %+v", r)
	}
}

// selected returns the pairs of a case and a system that the flags select.
func selected(t *testing.T, args ...string) (options, map[[2]string]bool) {
	t.Helper()
	o, err := parseOptions(args)
	if err != nil {
		t.Fatal(err)
	}
	measured := map[[2]string]bool{}
	for _, st := range stages(o) {
		for _, c := range st.cases {
			for _, s := range st.on(c, o) {
				measured[[2]string{c.name, s.name}] = true
			}
		}
	}
	return o, measured
}

// TestTargetsAreOfWhatIsMeasured checks that a run without flags evaluates every target. A target with a
// misspelled name would never be measured.
func TestTargetsAreOfWhatIsMeasured(t *testing.T) {
	for _, args := range [][]string{nil, {"-targets"}, {"-quick"}} {
		o, measured := selected(t, args...)
		for _, target := range targets(o) {
			for _, system := range []string{target.of, cmp.Or(target.baseline, target.of)} {
				if !measured[[2]string{target.benchCase, system}] {
					t.Errorf("%v: no stage measures %q on %q", args, target.benchCase, system)
				}
			}
		}
	}
}

func TestSelection(t *testing.T) {
	o, _ := selected(t)
	tables := manualTables(o)
	others := selection{}
	for name, systems := range comparison {
		for _, system := range systems {
			others[name] = append(others[name], system+otherSuffix)
		}
	}
	const row = "select simple, c=1"
	for args, selections := range map[string][]selection{
		"":               slices.Collect(maps.Values(tables)),
		"-table odyssey": {tables["odyssey"]},
		"-other old":     {comparison, others},
		"-run ^select.simple,.c=1$ -other old -systems odyssey,pgproxy-prepare": {{row: {odyssey, preparing, preparing + otherSuffix}}},
	} {
		want := map[[2]string]bool{}
		for _, s := range selections {
			for name, systems := range s {
				for _, system := range systems {
					want[[2]string{name, system}] = true
				}
			}
		}
		if _, measured := selected(t, strings.Fields(args)...); !maps.Equal(measured, want) {
			t.Errorf("%q measures %v, want %v", args, measured, want)
		}
	}
	_, measured := selected(t, "-run", "^"+row+"$")
	for _, system := range systemNames() {
		if got, want := measured[[2]string{row, system}], !strings.HasSuffix(system, otherSuffix); got != want {
			t.Errorf("-run measures %s: %v, want %v", system, got, want)
		}
	}
}

// TestOtherBuildHasTheSameConfiguration checks that a comparison of two builds compares nothing else.
func TestOtherBuildHasTheSameConfiguration(t *testing.T) {
	all := systems(20, 80, 3)
	for i, s := range all {
		if original, ok := strings.CutSuffix(s.name, otherSuffix); ok {
			got := *s
			if got.name = original; !reflect.DeepEqual(&got, all[i-1]) {
				t.Errorf("%s is %+v, want %+v", s.name, got, all[i-1])
			}
		}
	}
}

// TestOnlyMeasuredTableIsWritten checks that a partial run leaves the other figures of the manual alone.
func TestOnlyMeasuredTableIsWritten(t *testing.T) {
	dir := t.TempDir()
	page := filepath.Join(dir, "page.md")
	const kept = "<!-- bench: begin -->\nold\n<!-- bench: end -->\n"
	if err := os.WriteFile(page, []byte(kept+"<!-- odyssey: begin -->\n<!-- odyssey: end -->\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	o, _ := selected(t, "-table", "odyssey", "-markdown", page, "-o", filepath.Join(dir, "bench.json"))
	var p report
	load := benchCase{name: tenantCase, unit: readsUnit}
	p.add(load, pgbouncer, measurement{Throughput: 10, CPU: 10, ServerCPU: 40})
	p.add(load, odyssey, measurement{Throughput: 8, CPU: 20})
	p.add(load, oneStandby, measurement{Throughput: 20, CPU: 12, ServerCPU: 10, StandbyShare: 100})
	if err := p.publish(io.Discard, o); err != nil {
		t.Fatal(err)
	}
	const row = "| " + tenantCase + " | pgproxy-standby | 2.00 | 2.50 | 1.20 | 0.60 | 0.25 | 100 % |"
	if got, err := os.ReadFile(page); !strings.HasPrefix(string(got), kept) || !strings.Contains(string(got), row) {
		t.Errorf("the page is\n%s\nerror %v; want %q and %q in it", got, err, kept, row)
	}
	if _, err := parseOptions([]string{"-run", "tenant", "-markdown", page}); err == nil {
		t.Error("-markdown is accepted for a part of a table, want an error")
	}
}

// TestDefaultsSetNoOption checks the configurations of the first table.
func TestDefaultsSetNoOption(t *testing.T) {
	o, _ := selected(t, "-table", defaultsTable)
	option := regexp.MustCompile(`(?m)^ *(pool|balance|log|loops|driver|max_clients):.*`)
	crowds := []string{crowdCase(o.crowd/5, "extended"), crowdCase(o.crowd, "simple"), stormCase(o, ecdsaKey)}
	for _, st := range stages(o) {
		for _, c := range st.cases {
			var want []string
			if slices.Contains(crowds, c.name) {
				want = []string{"pool: {mode: transaction}"}
			}
			for _, s := range st.on(c, o) {
				if s.name == pgbouncer {
					continue
				}
				var file strings.Builder
				err := templates.ExecuteTemplate(&file, "pgproxy.yaml", s)
				if got := option.FindAllString(file.String(), -1); err != nil || !slices.Equal(got, want) || s.oneServer != (s.name == defaultOne) {
					t.Errorf("%s on %s: options %q, one server %v, error %v; want %q", c.name, s.name, got, s.oneServer, err, want)
				}
			}
		}
	}
}

func TestDefaultsComeFirst(t *testing.T) {
	o, _ := selected(t, "-o", filepath.Join(t.TempDir(), "bench.json"))
	var p report
	load := benchCase{name: selectCase, unit: "tx"}
	p.add(load, pgbouncer, measurement{Throughput: 10, CPU: 10})
	p.add(load, defaultOne, measurement{Throughput: 13, CPU: 11})
	p.add(load, defaultThree, measurement{Throughput: 9, CPU: 15})
	var out strings.Builder
	err := p.publish(&out, o)
	const row = "| " + selectCase + " | 1.30 | 0.90 | 1.10 | 1.50 |"
	if first := strings.Split(out.String(), "###")[1]; err != nil || !strings.Contains(first, row) {
		t.Errorf("the first table is\n%s\nerror %v; want %q in it", first, err, row)
	}
}

// TestMissedTargetFailsTheCommand changes each target's result in turn. main exits with status 1 if publish returns
// an error.
func TestMissedTargetFailsTheCommand(t *testing.T) {
	o, _ := selected(t, "-o", filepath.Join(t.TempDir(), "bench.json"))
	all := func(v float64) measurement {
		return measurement{Throughput: v, CPU: v, ServerCPU: v, P50: v, StandbyShare: v}
	}
	for _, target := range targets(o) {
		good, bad := all(target.bound*1.01), all(target.bound*0.99)
		if !target.metric.higherIsBetter {
			good, bad = bad, good
		}
		for _, m := range []measurement{good, bad, {Err: "it ended"}} {
			var p report
			rounds := []measurement{m}
			if target.metric.name == worstRound.name {
				rounds = append(rounds, all(100), all(100)) // The median meets its own target.
			}
			for _, round := range rounds {
				p.add(benchCase{name: target.benchCase}, target.of, round)
				if target.baseline != "" {
					p.add(benchCase{name: target.benchCase}, target.baseline, all(1))
				}
			}
			if err := p.publish(io.Discard, o); (err == nil) != (m == good) || len(p.Targets) == 0 {
				t.Errorf("%+v with %+v: error %v, verdicts %v", target, m, err, p.Targets)
			}
			if err := os.Remove(o.output); err != nil {
				t.Errorf("the results were not written: %v", err)
			}
		}
	}
}

func TestTargetIsJudged(t *testing.T) {
	var p report
	load := benchCase{name: "load"}
	p.add(load, pgproxy, measurement{CPU: 11, Throughput: 70})
	p.add(load, pgbouncer, measurement{CPU: 10, Throughput: 100})
	p.add(load, pgpool, measurement{Err: "it ended"})
	for _, c := range []struct {
		target target
		want   string
	}{
		{target{metric: perUnit, baseline: pgbouncer, bound: 1.10}, "met"},
		{target{metric: perUnit, baseline: pgbouncer, bound: 1.09}, "missed"},
		{target{metric: throughput, baseline: pgbouncer, bound: 0.7}, "met"},
		{target{metric: throughput, baseline: pgbouncer, bound: 0.8}, "missed"},
		{target{metric: perUnit, bound: 10}, "missed"},
		{target{metric: perUnit, baseline: pgpool, bound: 9}, "pgpool: it ended"},
	} {
		c.target.benchCase, c.target.of = "load", pgproxy
		if got, ok := c.target.judge(&p); !ok || got.Verdict != c.want {
			t.Errorf("%+v: %s, want %s", c.target, got.Verdict, c.want)
		}
	}
}

// TestSystemsAreComparedRoundByRound checks that a ratio stays correct if the machine slows to half its speed
// in the middle of the second round.
func TestSystemsAreComparedRoundByRound(t *testing.T) {
	var p report
	for _, round := range [][2]float64{{10, 15}, {10, 30}, {20, 30}} {
		p.add(benchCase{name: "load"}, pgbouncer, measurement{CPU: round[0]})
		p.add(benchCase{name: "load"}, pgproxy, measurement{CPU: round[1]})
	}
	if got, _ := (target{"load", perUnit, pgproxy, pgbouncer, 2}).judge(&p); got.Measured != 1.5 {
		t.Errorf("%v of PgBouncer's time, want 1.5", got.Measured)
	}
}

func TestTables(t *testing.T) {
	var p report
	load := benchCase{name: "load", unit: "tx"}
	p.add(load, pgbouncer, measurement{CPU: 10, ServerCPU: 40})
	p.add(load, pgproxy, measurement{CPU: 11, ServerCPU: 60})
	p.add(load, pgpool, measurement{Err: "it ended"})
	p.add(benchCase{name: "more load", unit: "tx"}, pgpool, measurement{Err: "it ended"})
	p.add(benchCase{name: "fails first", unit: "MB"}, pgproxy, measurement{Err: "it ended"})
	p.add(benchCase{name: "then works", unit: "MB"}, pgproxy, measurement{CPU: 12})
	got := p.markdown()
	for _, want := range []string{"| | pgbouncer | pgpool | pgproxy |", "| load | 10.0; 40 | fails | 11.0; 60 |", "- pgpool: `it ended` (load; more load)", "| fails first | fails |", "| then works | 12; 0 |"} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in\n%s", want, got)
		}
	}
}

func TestRatioTables(t *testing.T) {
	var p report
	load := benchCase{name: "load", unit: readsUnit}
	for i, speed := range []float64{1, 4, 2, 8, 1} {
		p.add(load, direct, measurement{Throughput: 20 * speed, ServerCPU: 30})
		p.add(load, pgbouncer, measurement{Throughput: 10 * speed, CPU: 10, ServerCPU: 40})
		p.add(load, pgpool, measurement{Err: "it ended"})
		p.add(load, pgproxy, measurement{Throughput: float64(10+i) * speed, CPU: 11, ServerCPU: 60, StandbyShare: 66})
		p.add(load, pgproxy+otherSuffix, measurement{Throughput: 5 * speed, CPU: 22, ServerCPU: 60})
	}
	p.add(benchCase{name: "outage"}, pgbouncer, measurement{})
	p.add(benchCase{name: "outage"}, pgproxy, measurement{Throughput: 20})
	got := p.ratioTable() + p.otherTable()
	for _, want := range []string{
		"| outage | pgproxy | 20 / 0 | - | - | - | - |",
		"| load | pgproxy | 1.20 (1.10 to 1.30) | 0.60 | 1.10 | 1.50 | 66 % |",
		"| load | pgpool | fails | fails | fails | fails | - |",
		"| load | pgproxy | 2.40 (2.20 to 2.60) | 0.50 (0.50 to 0.50) | 1.00 | - |",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in\n%s", want, got)
		}
	}
}

// TestReapedChildInvalidatesReading lets a busy process exit between the listing and the reading of the clocks, as
// the server processes of direct connections do when pgbench ends.
func TestReapedChildInvalidatesReading(t *testing.T) {
	// The child uses 30 ms of CPU time (field 14 of its stat file), and exits when it gets a line.
	const child = `until [ "${14:-0}" -ge 3 ]; do read -r stat </proc/$$/stat; set -- $stat; done; echo; read -r line`
	cmd := exec.Command("sh", "-c", `sh -c "$0"; echo; read -r line`, child)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	stdin, errIn := cmd.StdinPipe()
	stdout, errOut := cmd.StdoutPipe()
	if err := errors.Join(errIn, errOut, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	proxy := &system{cmd: cmd}
	defer proxy.stop()
	if _, err := stdout.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	listed, _ := proxy.processes()
	before := cpuTime(listed)
	if haveReaped(listed) {
		t.Error("the reading is rejected although no process has exited")
	}
	_, errIn = stdin.Write([]byte("\n"))
	if _, errOut = stdout.Read(make([]byte, 1)); errIn != nil || errOut != nil {
		t.Fatal(errIn, errOut)
	}
	if !haveReaped(listed) {
		t.Errorf("a reading of %v is accepted after one of %v", cpuTime(listed), before)
	}
	if after := proxy.usage().proxy; after < 30*time.Millisecond {
		t.Errorf("CPU time %v after the child has exited, %v before", after, before)
	}
}

func TestCPULimitInBothCgroupVersions(t *testing.T) {
	unified := procfs.Cgroup{Path: "/user.slice"}
	for _, c := range []struct {
		own              []procfs.Cgroup
		home, file, want string
	}{
		{[]procfs.Cgroup{unified}, "user.slice", "server/cpu.max", "1000 4000"},
		{
			[]procfs.Cgroup{unified, {HierarchyID: 2, Controllers: []string{"cpu", "cpuacct"}, Path: "/job"}},
			"cpu/job", "cpu/server/cpu.cfs_quota_us", "1000",
		},
	} {
		mount := t.TempDir()
		controller := findCPUController(mount, c.own)
		dir := filepath.Join(controller.root, "server")
		if err := errors.Join(os.MkdirAll(dir, 0o755), controller.limit(dir, true)); err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(filepath.Join(mount, c.file)); string(got) != c.want || controller.home != filepath.Join(mount, c.home) {
			t.Errorf("%+v: %s has %q, error %v", controller, c.file, got, err)
		}
	}
}
