package failover

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

var testStart = time.Date(2024, 1, 1, 0, 0, 0, 0, time.UTC)

// TestDecide runs the scripts in testdata. Each script has its own cluster state and clock, and uses four
// directives:
//
//	state [primary=NAME|former=NAME] [timeline=N] [agents]
//	    Sets the state. Each line is NAME STATUS [ROLE] [rebuild] [alone] [async] [priority=N].
//	operator
//	    Applies one command per line: promote|detach|attach|recover|accept|adopt|remove NAME, failover off,
//	    address TEXT [by MEMBER], or sync first|any N LISTED NAME...
//	decide [synchronous=on|strict|any] [mode=MODE] [after=SECONDS] [barrier-passed] [self=LEADER] [interval=SECONDS] [elected[=MS]] [pair]
//	    Calls Decide, prints its commands and applies them. With elected, the leader is new and has no earlier reports.
//	    It has led for MS milliseconds.
//	    With pair, only m1 and m2 are voters, and with five, m4 and m5 are too. other-site and standbys=N complete
//	    synchronous. With configure, the leader adopts the virtual IPs in the reports. tolerance=SECONDS stays in effect.
//	interruption
//	    Prints the time without writes that the history has for the current change of the primary.
//
// After each decide, a second call with the same reports must produce no command.
//
// Without agents there is one member, and each line of decide is its probe of a backend, NAME WHAT. With
// agents there are three voters, and backend hN has the agent mN unless it is marked alone. Each line is then
// a report, MEMBER: ITEM, ITEM... A member without a line is unreachable. "=" repeats the member's previous
// report, and "late" keeps that report without renewing it. An ITEM is NAME WHAT for a probe, "local WHAT"
// for the agent's report, "link WHAT", "writes WHAT" (see parseOutcome), or a single flag.
//
// WHAT for a probe is one of the following. A backend that is not mentioned has not been probed.
//   - primary or standby, with tl=N (default 1) and sys=N (default 7); without agents, started=N identifies
//     the postmaster
//   - starting, refused, or dead followed by the number of failed probes
//   - moved, for a primary at an address that the backend no longer has
//
// Each probe carries the evidence that a member would report with it. In a report, a probe can
// also be silent=SECONDS (a query is pending) or cut=SECONDS (the host does not acknowledge it either), or
// have nologin=SECONDS or heard=SECONDS. Other attributes are no-monitor (the monitor's login is refused),
// idle (a standby does not stream), lag=BYTES, and last=LSN (the last known position of an unresponsive
// primary).
//
// WHAT for an agent can have postmaster=STATE if the server's state does not imply it, and idle=, works= or frozen=SECONDS while the server does not
// respond to it. For a primary it can have followers=NAME+NAME (the streaming standbys), in-force (the
// Guarantee is in effect), renamed (the standbys use their unique names) and impostor=NAME (an impostor has
// confirmed commits as that backend). slots=NAME+NAME are its logical slots. It can be followed by the fields of
// cluster.LogicalReport: confirm=NAME+NAME, gone=NAME+NAME, listed (InForce), lapsed and consumed.
func TestDecide(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		s := &script{now: testStart}
		datadriven.RunTest(t, path, s.run)
	})
}

// run executes one directive and returns its output.
func (s *script) run(t *testing.T, d *datadriven.TestData) string {
	switch d.Cmd {
	case "state":
		s.state, s.reports, s.now, s.known, s.last = parseState(t, d), nil, testStart, Known{}, cluster.State{}
		s.since = testStart.Add(-time.Hour)
		return show(&s.state)
	case "operator":
		return s.operator(t, d)
	case "decide":
		return s.decide(t, d)
	case "interruption":
		return s.now.Sub(s.state.Interruption.Since).Round(time.Second).String()
	}
	t.Fatalf("%s: unknown command %s", d.Pos, d.Cmd)
	return ""
}

// script holds the state of one script file while it runs.
type script struct {
	state    cluster.State
	now      time.Time
	since    time.Time
	known    Known
	impostor string        // application_name of the impostor
	last     cluster.State // State with which known was last updated
	reports  map[string]cluster.Reported
}

func (s *script) decide(t *testing.T, d *datadriven.TestData) string {
	in := Input{
		State: &s.state, Self: "m1", Voters: []string{"m1", "m2", "m3"},
		Mode: ModeManaged, Retries: 1, Interval: time.Second, Timeout: time.Second, StartWait: time.Minute,
		RestartWait: 5 * time.Second, PromoteWait: 30 * time.Second, StopWait: 10 * time.Second, DiskWait: 10 * time.Second, HungAfter: 3 * time.Second, Drain: time.Second,
		BarrierPassed: d.HasArg("barrier-passed"), MaxLoss: s.state.MaxLoss,
	}
	if d.HasArg("pair") {
		in.Voters = in.Voters[:2]
	}
	if d.HasArg("alone") {
		in.Voters = in.Voters[:1]
	}
	var mode string
	if d.MaybeScanArgs(t, "mode", &mode) {
		in.Mode = Mode(mode)
	}
	d.MaybeScanArgs(t, "self", &in.Self)
	var synchronous string
	if d.MaybeScanArgs(t, "synchronous", &synchronous); synchronous != "" {
		in.Rule = &cluster.SyncRule{Strict: synchronous == "strict", Method: cluster.SyncFirst, Standbys: 1}
		if synchronous == "any" {
			in.Rule.Method = cluster.SyncAny
		}
	}
	if d.HasArg("other-site") {
		in.Rule.OtherSite = true
	}
	if in.Rule != nil {
		d.MaybeScanArgs(t, "standbys", &in.Rule.Standbys)
	}
	if d.HasArg("five") {
		in.Voters = append(in.Voters, "m4", "m5")
	}
	if d.HasArg("configure") {
		for _, b := range s.state.Backends {
			in.Backends = append(in.Backends, b.Spec())
		}
	}
	var interval int
	if d.MaybeScanArgs(t, "interval", &interval) {
		in.Interval = time.Duration(interval) * time.Second
	}
	tolerance := int(s.state.Tolerance / time.Second)
	d.MaybeScanArgs(t, "tolerance", &tolerance)
	in.Tolerance = time.Duration(tolerance) * time.Second
	var after int
	if d.MaybeScanArgs(t, "after", &after) {
		s.now = s.now.Add(time.Duration(after) * time.Second)
	}
	if elected, ok := d.Arg("elected"); ok {
		var led int
		if len(elected.Vals) > 0 {
			elected.Scan(t, 0, &led)
		}
		s.since, s.now = s.now, s.now.Add(time.Duration(led)*time.Millisecond)
		s.known.Logs, s.known.Pace, s.known.Runs = nil, Pace{}, nil // only a leader receives the reports that these come from
	}
	s.now = s.now.Add(10 * time.Millisecond)
	s.learn()
	in.Now, in.Since = s.now, s.since
	if strings.Contains(d.Input, ":") || slices.ContainsFunc(s.state.Backends, func(b cluster.Backend) bool { return b.Agent != "" }) {
		in.Reports = s.parseReports(t, d)
		s.reports, in.Config = in.Reports, in.Reports[in.Self].Config
	} else {
		in.Voters = []string{"m1"}
		in.Reports = reportOf(s.now, s.state.Epoch, slices.Collect(maps.Values(parseObservations(t, d))))
	}
	s.known = s.known.Hear(&s.state, in.Reports, s.since, s.now)
	in.Known = s.known
	s.known = s.known.Decided(Decide(in), s.now)
	defer s.learn()
	return decide(t, in)
}

// learn updates s.known after a change of the State, as the Reconciler does.
func (s *script) learn() { s.known, s.last = s.known.Learn(&s.last, &s.state, s.now), s.state }

func (s *script) operator(t *testing.T, d *datadriven.TestData) string {
	for line := range strings.Lines(d.Input) {
		w := strings.Fields(line)
		c := cluster.Command{At: s.now}
		switch w[0] {
		case "promote":
			c.Kind, c.Operation, c.Backend, c.Target = cluster.KindBegin, cluster.Switchover, s.state.Primary, w[1]
			if c.Override = slices.Contains(w, "prepared"); slices.Contains(w, "at-shutdown") {
				c.Cause = &cause.Cause{Code: cause.HostShutdown}
			} else if slices.Contains(w, "recovering") {
				c.Operation, c.Cause = cluster.Failover, &cause.Cause{Code: cause.Ordered, Operator: "root"}
			}
		case "upgrade":
			c.Kind, c.Operation, c.Backend, c.Target = cluster.KindBegin, cluster.MajorUpgrade, s.state.Primary, w[1]
			c.Upgrade = &cluster.Upgrade{Version: 18, MaxPause: time.Minute}
		case "restart":
			s.state = applyAll(t, s.state, []cluster.Command{{Kind: cluster.KindRestart, At: s.now, Due: w[1:]}})
			if c.Kind, c.Backend = cluster.KindRestartStandby, w[1]; w[1] == s.state.Primary {
				c.Kind, c.Operation, c.Target = cluster.KindBegin, cluster.Switchover, w[1]
			}
		case "detach":
			c.Kind, c.Backend = cluster.KindDetach, w[1]
		case "attach":
			c.Kind, c.Backend = cluster.KindAttach, w[1]
		case "recover":
			c.Kind, c.Backend = cluster.KindRecover, w[1]
		case "adopt":
			c.Kind, c.Backend, c.Renew, c.Timeline, c.SystemID = cluster.KindAdoptPrimary, w[1], true, 1, 7
		case "downgrade":
			c.Kind, c.Backend, c.Due, c.Expect = cluster.KindDowngrade, w[1], w[1:], s.state.Epoch
			c.Cause = &cause.Cause{Code: cause.Ordered, Operator: "root"}
		case "accept":
			c.Kind, c.Backend = cluster.KindAcceptLoss, w[1]
		case "remove":
			c.Kind = cluster.KindConfigure
			for i := range s.state.Backends {
				if b := &s.state.Backends[i]; b.Name != w[1] {
					c.Backends = append(c.Backends, b.Spec())
				}
			}
		case "marks": // a standby has replayed and flushed a position
			end := cluster.LSN(atoi(t, w[2]))
			c.Kind, c.Expect, c.Marks = cluster.KindMarks, s.state.Epoch, &cluster.Marks{Replicated: end, Flushed: map[string]cluster.LSN{w[1]: end}}
		case "max-loss":
			c.Kind, c.MaxLoss = cluster.KindMaxLoss, seconds(t, w[1])
		case "commits": // each word is a batch, END@SINCE, and the commit clock shows one hour
			commits := &cluster.Commits{Seen: time.Hour, Until: time.Hour}
			for _, batch := range w[1:] {
				end, since, _ := strings.Cut(batch, "@")
				commits.Batches = append(commits.Batches, cluster.Batch{End: cluster.LSN(atoi(t, end)), Since: seconds(t, since)})
			}
			c.Kind, c.Expect, c.Marks = cluster.KindMarks, s.state.Epoch, &cluster.Marks{Commits: commits}
		case "takeover", "manual-takeover": // m1 continues without the named members
			c.Kind, c.Takeover = cluster.KindTakeover, &cluster.Takeover{Member: "m1", Off: w[1:], Manual: w[0] != "takeover"}
		case "advance":
			c.Kind, c.Expect = cluster.KindAdvance, s.state.Epoch
			if err := c.Phase.UnmarshalText([]byte(w[1])); err != nil {
				d.Fatalf(t, "%v", err)
			}
		case "failover":
			c.Kind, c.Off = cluster.KindSetFailover, w[1] == "off"
		case "address":
			if s.state.Address(w[1]) == nil {
				s.state.Addresses = append(s.state.Addresses, cluster.Address{Address: w[1]})
			}
			if len(w) == 2 {
				continue
			}
			c.Kind, c.Address, c.Member = cluster.KindHold, w[1], w[3]
		case "sync":
			c.Kind = cluster.KindSync
			c.Sync.Method = map[string]cluster.SyncMethod{"first": cluster.SyncFirst, "any": cluster.SyncAny}[w[1]]
			c.Sync.Num, c.Sync.Listed, c.Sync.Standbys = atoi(t, w[2]), atoi(t, w[3]), w[4:]
		default:
			d.Fatalf(t, "unknown command %q", line)
		}
		s.state = applyAll(t, s.state, []cluster.Command{c})
	}
	s.learn()
	return show(&s.state)
}

func atoi(t *testing.T, text string) int {
	n, err := strconv.Atoi(text)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func seconds(t *testing.T, text string) time.Duration {
	return time.Duration(atoi(t, text)) * time.Second
}

// decide formats the result of Decide, and applies its commands to *in.State.
func decide(t testing.TB, in Input) string {
	var b strings.Builder
	d := Decide(in)
	for _, c := range d.Commands {
		fmt.Fprintln(&b, c)
	}
	if len(d.Probe) > 0 {
		fmt.Fprintf(&b, "ask: %s\n", strings.Join(d.Probe, " "))
	}
	if d.Waiting != "" {
		fmt.Fprintf(&b, "waiting: %s\n", d.Waiting)
	}
	next := applyAll(t, *in.State, d.Commands)
	in.Known = in.Known.Learn(in.State, &next, in.Now)
	*in.State = next
	if again := Decide(in); len(again.Commands) > 0 {
		t.Errorf("does not settle: %s", again.Commands[0])
	}
	if lost := in.State.Logical.LostNames(func(cluster.LostSlot) bool { return true }); lost != nil {
		fmt.Fprintf(&b, "lost slots: %s\n", strings.Join(lost, " "))
	}
	return b.String() + show(in.State)
}

func applyAll(t interface{ Fatalf(string, ...any) }, s cluster.State, commands []cluster.Command) cluster.State {
	for _, c := range commands {
		next, err := cluster.Apply(s, c)
		if err != nil {
			t.Fatalf("refused: %v", err)
		}
		s = next
	}
	return s
}

func show(s *cluster.State) string {
	var b strings.Builder
	for _, k := range []struct{ key, value string }{{"primary", s.Primary}, {"former", s.Former}} {
		if k.value != "" {
			fmt.Fprintf(&b, "%s=%s ", k.key, k.value)
		}
	}
	fmt.Fprintf(&b, "timeline=%d:", s.Timeline)
	for _, n := range s.Backends {
		fmt.Fprintf(&b, " %s=%s/%s", n.Name, n.Status, n.Role)
		if n.Rebuild {
			b.WriteString("/rebuild")
		}
	}
	if o := s.Operation; o != nil {
		fmt.Fprintf(&b, " (%s %s", o.Kind, o.Phase)
		if o.Candidate != "" {
			fmt.Fprintf(&b, " %s", o.Candidate)
		}
		b.WriteString(")")
	}
	for _, a := range s.Addresses {
		fmt.Fprintf(&b, " %s@%s", a.Address, a.Holder)
	}
	return b.String() + "\n"
}

func parseState(t *testing.T, d *datadriven.TestData) cluster.State {
	s := cluster.State{Epoch: 1, Format: cluster.Format}
	d.MaybeScanArgs(t, "primary", &s.Primary)
	d.MaybeScanArgs(t, "former", &s.Former)
	var timeline int
	if d.MaybeScanArgs(t, "timeline", &timeline) {
		s.Timeline, s.SystemID = uint32(timeline), 7
		s.PrimaryTerms = []cluster.PrimaryTerm{{Timeline: s.Timeline, Backend: s.LastPrimary()}}
	}
	for line := range strings.Lines(d.Input) {
		words := strings.Fields(line)
		b := cluster.Backend{Name: words[0], Address: words[0] + ":5432", Since: testStart}
		if d.HasArg("agents") {
			b.Agent = "m" + strings.TrimPrefix(b.Name, "h")
		}
		if err := b.Status.UnmarshalText([]byte(words[1])); err != nil {
			d.Fatalf(t, "%v", err)
		}
		for _, w := range words[2:] {
			if w == "rebuild" {
				b.Rebuild = true
			} else if w == "alone" {
				b.Agent = ""
			} else if w == "async" {
				b.Preference.Async = true
			} else if n, _ := fmt.Sscanf(w, "priority=%d", &b.Preference.Rank); n == 1 {
				b.Preference.Rank -= cluster.DefaultPriority
			} else if err := b.Role.UnmarshalText([]byte(w)); err != nil {
				d.Fatalf(t, "%v", err)
			}
		}
		if b.Status == cluster.StatusRecovering {
			b.Rebuild, b.Recovery = true, &cluster.Recovery{ID: 1}
		}
		s.Backends = append(s.Backends, b)
	}
	var holder string
	if d.MaybeScanArgs(t, "disk", &holder); holder != "" { // h1 and h2 share a DRBD disk, and holder names its owner
		s.Disk = &diskowner.Disk{Hosts: []string{"h1", "h2"}, Holder: holder, Term: 1, Current: []string{"h1", "h2"}}
		if d.HasArg("behind") { // the other disk lacks commits
			s.Disk.Current = []string{holder}
		}
		if holder == "nobody" {
			s.Disk = &diskowner.Disk{Hosts: s.Disk.Hosts}
		}
		s.Backend("h1").Storage, s.Backend("h2").Storage = "drbd", "drbd"
	}
	data, err := cluster.EncodeState(s)
	if err == nil {
		_, err = cluster.DecodeState(data) // checks the invariants
	}
	if err != nil {
		d.Fatalf(t, "%v", err)
	}
	return s
}
