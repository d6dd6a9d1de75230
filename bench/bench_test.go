package main

import (
	"errors"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"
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

// TestTargetsAreOfWhatIsMeasured checks that every case and system named by a target exists. A target with a
// misspelled name would never be measured.
func TestTargetsAreOfWhatIsMeasured(t *testing.T) {
	o, err := parseOptions([]string{"-targets"})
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
	for _, target := range targets(o) {
		baseCase, baseSystem := target.base()
		if !measured[[2]string{target.benchCase, target.of}] || !measured[[2]string{baseCase, baseSystem}] {
			t.Errorf("no stage measures %q of %q and %q of %q", target.benchCase, target.of, baseCase, baseSystem)
		}
	}
}

func TestTargetIsJudged(t *testing.T) {
	var p report
	load := benchCase{name: "load"}
	p.add(load, pgproxy, measurement{CPU: 11, Throughput: 70})
	p.add(load, pgbouncer, measurement{CPU: 10, Throughput: 100})
	p.add(load, pgpool, measurement{Err: "it ended"})
	p.add(benchCase{name: "less load"}, pgproxy, measurement{CPU: 3})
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
		{target{metric: perUnit, baseline: "less load", bound: 8}, "met"},
		{target{metric: perUnit, baseline: "less load", bound: 7}, "missed"},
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
