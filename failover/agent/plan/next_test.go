package plan

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

var scriptStart = time.Date(2024, 1, 1, 0, 0, 0, 0, time.UTC)

// TestNext runs the scripts in testdata/next, each of which covers one situation. The local server is h2 with
// system identifier 7, unless a script specifies otherwise. WAL positions are hexadecimal. The commands are:
//
//	state [primary=NAME|former=NAME] [timeline=N] [fork=N:LSN] [term=N:NAME] [failover=off]
//	    sets the cluster state; each input line is NAME STATUS [ROLE] [rebuild] [recovery=ID[,in-place] [kept] [from-primary]]
//	operation KIND PHASE old=NAME [target=NAME] [candidate=NAME]
//	    sets the operation in progress, which has the ID 5
//	server STATE WORD...
//	    sets the result of an inspection, including the agent's files
//	failed ERROR [again]
//	    fails the current step, either permanently or with a retry after 10 s
//	checked
//	    completes the current checkpoint step
//	examined [span=SECONDS|gone]
//	    completes the current examination, which without an argument has found no commit
//	clock SECONDS
//	    advances the clock
//
// Each command except the first two prints the next step and the report.
func TestNext(t *testing.T) {
	datadriven.Walk(t, "testdata/next", func(t *testing.T, path string) {
		v := View{Managed: true, FenceAfter: 10 * time.Second, StartWait: time.Minute, RestartWait: 5 * time.Second}
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			switch d.Cmd {
			case "state":
				v.State, v.Now, v.Tried = scriptState(t, d), scriptStart, map[Action]Attempt{}
				v.Replay, v.Examined = ReplayWatch{}, Examined{}
				v.QuorumUntil, v.Backend = v.Now.Add(time.Hour), "h2"
				d.MaybeScanArgs(t, "me", &v.Backend)
				return "ok"
			case "operation":
				scriptOperation(t, d, v.State)
				return "ok"
			case "server":
				scriptServer(t, d, &v)
			case "failed":
				s := Next(v)
				v.Tried[s.Action] = Attempt{
					For: s.For, Err: strings.ReplaceAll(d.CmdArgs[0].Key, "_", " "), Count: v.Tried[s.Action].Count + 1,
					Final: !d.HasArg("again"), Again: v.Now.Add(10 * time.Second),
				}
			case "checked":
				s := Next(v)
				v.Tried[s.Action] = Attempt{For: s.For, Final: true}
			case "examined":
				var span int
				v.Examined = Examined{Of: Next(v).Surplus, Commits: d.MaybeScanArgs(t, "span", &span), Gone: d.HasArg("gone"), Damaged: d.HasArg("damaged")}
				v.Examined.Span = time.Duration(span) * time.Second
			case "clock":
				n, err := strconv.Atoi(d.CmdArgs[0].Key)
				if err != nil {
					d.Fatalf(t, "%v", err)
				}
				v.Now = v.Now.Add(time.Duration(n) * time.Second)
			default:
				d.Fatalf(t, "unknown command %s", d.Cmd)
			}
			v.Replay.Observe(&v, false)
			return Next(v).String() + "\n" + showReport(Report(v))
		})
	})
}

func scriptState(t *testing.T, d *datadriven.TestData) *cluster.State {
	s := &cluster.State{Epoch: 9, Format: cluster.Format, SystemID: 7}
	for _, a := range d.CmdArgs {
		switch a.Key {
		case "primary":
			s.Primary = a.Vals[0]
		case "former":
			s.Former = a.Vals[0]
		case "timeline":
			s.Timeline = uint32(number(t, d, a.Vals[0], 10))
		case "fork":
			tli, end, _ := strings.Cut(a.Vals[0], ":")
			s.History = append(s.History, cluster.Fork{
				Timeline: uint32(number(t, d, tli, 10)), End: cluster.LSN(number(t, d, end, 16)),
			})
		case "term":
			tli, name, _ := strings.Cut(a.Vals[0], ":")
			s.PrimaryTerms = append(s.PrimaryTerms, cluster.PrimaryTerm{Timeline: uint32(number(t, d, tli, 10)), Backend: name})
		case "accepted": // applies to the preceding term
			s.PrimaryTerms[len(s.PrimaryTerms)-1].LossAccepted = true
		case "max-loss":
			s.MaxLoss = time.Duration(number(t, d, a.Vals[0], 10)) * time.Second
		case "failover":
			s.FailoverOff = a.Vals[0] == "off"
		case "new":
			s.SystemID = 0
		case "disk": // h1 and h2 share a DRBD disk; the value names its owner
			s.Disk = &diskowner.Disk{Hosts: []string{"h1", "h2"}, Holder: a.Vals[0], Term: 1, Current: []string{"h1", "h2"}}
		case "me":
		default:
			d.Fatalf(t, "unknown argument %s", a.Key)
		}
	}
	for line := range strings.Lines(d.Input) {
		w := strings.Fields(line)
		b := cluster.Backend{Name: w[0], Address: w[0] + ":5432", Agent: w[0]}
		if err := b.Status.UnmarshalText([]byte(w[1])); err != nil {
			d.Fatalf(t, "%v", err)
		}
		for _, word := range w[2:] {
			key, value, _ := strings.Cut(word, "=")
			switch key {
			case "primary":
				b.Role = cluster.RolePrimary
			case "standby":
				b.Role = cluster.RoleStandby
			case "rebuild":
				b.Rebuild = true
			case "diverged":
				b.Diverged, b.DivergedAfter = true, cluster.LSN(number(t, d, "0"+value, 16))
			case "recovery":
				id, place, _ := strings.Cut(value, ",")
				b.Rebuild = true
				b.Recovery = &cluster.Recovery{ID: number(t, d, id, 10), InPlace: place != ""}
			case "from-primary":
				b.Recovery.FromPrimary = true
			case "kept": // the backend's old data may still be needed
				b.Rebuild = false
			default:
				d.Fatalf(t, "unknown word %s", word)
			}
		}
		s.Backends = append(s.Backends, b)
	}
	return s
}

func scriptOperation(t *testing.T, d *datadriven.TestData, s *cluster.State) {
	o := &cluster.Operation{ID: 5}
	if err := o.Kind.UnmarshalText([]byte(d.CmdArgs[0].Key)); err != nil {
		d.Fatalf(t, "%v", err)
	}
	if err := o.Phase.UnmarshalText([]byte(d.CmdArgs[1].Key)); err != nil {
		d.Fatalf(t, "%v", err)
	}
	d.ScanArgs(t, "old", &o.Old)
	d.MaybeScanArgs(t, "target", &o.Target)
	d.MaybeScanArgs(t, "candidate", &o.Candidate)
	s.Operation = o
	if o.BarrierBegun() {
		s.Primary, s.Former = "", o.Old
	}
}

// scriptServer replaces the inspection result in v with the one that a "server" command describes.
func scriptServer(t *testing.T, d *datadriven.TestData, v *View) {
	s := Server{SystemID: 7, Timeline: v.State.Timeline, Rewindable: true}
	v.Files, v.Stopped, v.DownSince, v.NotStreamingSince, v.QuorumUntil = Files{}, StoppedUnknown, v.Now, time.Time{}, v.Now.Add(time.Hour)
	v.PrimaryOf, v.Updated, v.CrashedAgain, v.StoppingSince = 0, false, false, v.Now
	v.Disk, v.HasCommand = DiskView{Shared: v.State.Disk != nil}, d.HasArg("command")
	if err := s.State.UnmarshalText([]byte(d.CmdArgs[0].Key)); err != nil || s.State == cluster.ServerUnknown {
		d.Fatalf(t, "state of the server %s", d.CmdArgs[0].Key)
	}
	for _, a := range d.CmdArgs[1:] {
		value := ""
		if len(a.Vals) > 0 {
			value = a.Vals[0]
		}
		switch a.Key {
		case "system":
			s.SystemID = number(t, d, value, 10)
		case "tl":
			s.Timeline = uint32(number(t, d, value, 10))
		case "end":
			s.End = cluster.LSN(number(t, d, value, 16))
		case "recorded":
			// For example, 3:2@80 means that timeline 3 forked from timeline 2 at position 80.
			of, fork, _ := strings.Cut(value, ":")
			left, end, _ := strings.Cut(fork, "@")
			s.RecordedTimeline = uint32(number(t, d, of, 10))
			s.Recorded = []cluster.Fork{{Timeline: uint32(number(t, d, left, 10)), End: cluster.LSN(number(t, d, end, 16))}}
		case "forked":
			left, end, _ := strings.Cut(value, ":")
			s.History = []cluster.Fork{{Timeline: uint32(number(t, d, left, 10)), End: cluster.LSN(number(t, d, end, 16))}}
		case "wal-limit":
			s.WALLimit = cluster.LSN(number(t, d, value, 16))
		case "unused":
			s.Unused = true
		case "clean":
			s.Clean = true
		case "was-primary":
			s.WasPrimary = true
		case "backup":
			s.Backup = true
		case "stopping":
			s.Stopping = true
		case "signal":
			s.StandbySignal = true
		case "no-checksums":
			s.Rewindable = false
		case "follows":
			s.Follows, s.Receiver = value, true
		case "receiver":
			s.Receiver = true
		case "receiver-may-start":
			s.ReceiverMayStart = true
		case "streaming":
			s.Streaming, s.Receiver = true, true
		case "replays":
			s.Replays = true
		case "log-gone":
			s.LogGone = true
		case "insufficient":
			s.Insufficient = "max_connections"
		case "crashed-again":
			v.CrashedAgain = true
		case "mounted":
			v.Disk.Usable = true
		case "marker":
			v.Files.Marker = true
		case "rewound":
			v.Files.Rewound = true
		case "in-place":
			v.Files.InPlace = true
		case "fenced":
			v.Files.Fenced = true
		case "left":
			v.Files.Left = true
		case "rebuilt":
			v.Files.Rebuilt = number(t, d, value, 10)
		case "command":
		case "replay":
			v.Files.Replay = Replay{From: 0x100, To: cluster.LSN(number(t, d, value, 16)), Timeline: 1}
		case "linked":
			v.Files.Replay.Linked = true
		case "replayed":
			s.Replayed, s.ReplayTimeline = cluster.LSN(number(t, d, value, 16)), s.Timeline
		case "replay-tl":
			s.ReplayTimeline = uint32(number(t, d, value, 10))
		case "cold":
			v.Stopped = StoppedBeforeAgent
		case "halted":
			v.Stopped = StoppedByOperator
		case "updated":
			v.Updated = true
		case "filled":
			v.Stopped = StoppedFilled
		case "idle":
			v.NotStreamingSince = v.Now
		case "alone":
			v.QuorumUntil = v.Now
		case "primary-of":
			v.PrimaryOf = uint32(number(t, d, value, 10))
		default:
			d.Fatalf(t, "unknown word %s", a.Key)
		}
	}
	v.Server = s
}

func number(t *testing.T, d *datadriven.TestData, text string, base int) uint64 {
	n, err := strconv.ParseUint(text, base, 64)
	if err != nil {
		d.Fatalf(t, "%v", err)
	}
	return n
}

// showReport formats the fields of a report that the leader's decisions depend on.
func showReport(l cluster.Local) string {
	var b strings.Builder
	fmt.Fprintf(&b, "report: %s", l.Server)
	for _, f := range []struct {
		word string
		is   bool
	}{
		{"clean", l.Clean},
		{"marker", l.Marker},
		{"detached", l.Detached},
		{"promoted", l.Promoted},
		{"stopped", l.Stopped},
		{"restarted", l.Restarted},
		{"flushed", l.Flushed},
		{"rebuilt", l.Rebuilt},
		{"replaying", l.Replaying},
		{"wants-rebuild", l.WantsRebuild != ""},
		{fmt.Sprintf("%s=%.0f%%", l.Task, 100*l.Progress), l.Task != ""},
		{"crashed-again", l.CrashedAgain},
		{"keeps", l.Keeps != ""},
		{"expendable", l.Expendable},
		{"untried", l.Untried},
	} {
		if f.is {
			b.WriteString(" " + f.word)
		}
	}
	for _, f := range []struct{ word, text string }{{"failed", l.Failed}, {"trouble", l.Trouble}} {
		if f.text != "" {
			fmt.Fprintf(&b, "\n%s: %s", f.word, f.text)
		}
	}
	return b.String()
}

// TestCopyWasNoPrimary checks that an unstarted base backup is not reported as a former primary, although it
// has the control file of its source.
func TestCopyWasNoPrimary(t *testing.T) {
	v := View{Server: Server{State: cluster.ServerStopped, WasPrimary: true}}
	if !Report(v).WasPrimary {
		t.Error("a crashed primary was none")
	}
	v.Server.Backup = true
	if Report(v).WasPrimary {
		t.Error("a new copy was a primary, and would be copied anew")
	}
}

// TestStartedWithoutSignal checks that a replaced primary is stopped immediately if its host starts it, even
// while an earlier attempt to write standby.signal on a full disk is waiting for its retry.
func TestStartedWithoutSignal(t *testing.T) {
	state := &cluster.State{Primary: "h1", Timeline: 2, SystemID: 7, Backends: []cluster.Backend{
		{Name: "h1", Status: cluster.StatusUp, Role: cluster.RolePrimary},
		{Name: "h2", Status: cluster.StatusQuarantined, Rebuild: true},
	}}
	v := View{
		Managed: true, FenceAfter: time.Hour, QuorumUntil: scriptStart, Now: scriptStart, Backend: "h2", State: state,
		Server: Server{State: cluster.ServerStopped, WasPrimary: true, SystemID: 7, Timeline: 2},
	}
	s := Next(v)
	v.Tried = map[Action]Attempt{s.Action: {For: s.For, Err: "no space left on device", Again: v.Now.Add(time.Minute)}}
	if s := Next(v); s.Action != ActionNone {
		t.Fatalf("%s: it does not wait before the next attempt", s)
	}
	v.Server.State = cluster.ServerPrimary
	state.Backends[1].Status, state.Backends[1].Recovery = cluster.StatusRecovering, &cluster.Recovery{ID: 5}
	if s := Next(v); s.Action != ActionStopHard {
		t.Errorf("%s: it runs as a second primary", s)
	}
}

// TestNextUnmanaged checks that the agent only executes an operator's commands if another tool manages the
// roles of the servers.
func TestNextUnmanaged(t *testing.T) {
	state := &cluster.State{Primary: "h1", Timeline: 4, SystemID: 7, Backends: []cluster.Backend{
		{Name: "h1", Role: cluster.RolePrimary, Status: cluster.StatusUp}, {Name: "h2", Status: cluster.StatusUp},
	}}
	v := View{Now: scriptStart, QuorumUntil: scriptStart.Add(-time.Hour), Backend: "h2", State: state, FenceAfter: time.Second}
	for _, s := range []Server{
		{State: cluster.ServerPrimary, SystemID: 7, Timeline: 4},
		{State: cluster.ServerStopped, SystemID: 7, Timeline: 3},
		{State: cluster.ServerStandby, SystemID: 7, Timeline: 3, End: 500, Follows: Elsewhere},
	} {
		v.Server = s
		if got := Next(v); got.Action != ActionNone || got.Trouble != "" {
			t.Errorf("%s: %s", s.State, got)
		}
	}
	state.Backends[1].Status, state.Backends[1].Recovery = cluster.StatusRecovering, &cluster.Recovery{ID: 3}
	if got := Next(v); got.Action != ActionRebuild {
		t.Errorf("recovering: %s", got)
	}
	v.Files, v.Server.Streaming = Files{Rebuilt: 3, Left: true}, true
	if got := Next(v); got.Action != ActionCleanUp {
		t.Errorf("rebuilt: %s", got)
	}
}
