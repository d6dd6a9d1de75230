package failover

import (
	"cmp"
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// reportOf returns the report of a single member that has made the given observations.
func reportOf(now time.Time, epoch uint64, all []cluster.Observation) map[string]cluster.Reported {
	r := cluster.Reported{At: now, Report: cluster.Report{Member: "m1", Format: cluster.Format, Up: time.Hour, Epoch: epoch}}
	for _, o := range all {
		probe := cluster.ProbeResult{
			Backend: o.Backend, Address: o.Address, Alive: o.Alive, Ready: o.Ready, Refused: o.Refused, Failures: o.Failures,
			Role: o.Role, SystemID: o.SystemID, Timeline: o.Timeline, Streaming: o.Streaming, PostmasterAt: o.PostmasterAt, Seen: true,
			StartsOrStops: o.StartsOrStops, NoPositions: o.NoPositions,
		}
		if o.Err != nil {
			probe.Error = o.Err.Error()
		}
		r.Probes = append(r.Probes, probe)
	}
	addEvidence(&r.Report)
	return map[string]cluster.Reported{"m1": r}
}

// parseReports parses lines of the form MEMBER: ITEM, ITEM...
func (s *script) parseReports(t *testing.T, d *datadriven.TestData) map[string]cluster.Reported {
	all := map[string]cluster.Reported{}
	for line := range strings.Lines(d.Input) {
		member, items, _ := strings.Cut(strings.TrimSpace(line), ":")
		items = strings.TrimSpace(items)
		r := cluster.Reported{At: s.now, Report: cluster.Report{Member: member, Format: cluster.Format, Up: time.Hour, Epoch: s.state.Epoch}}
		if items == "late" {
			all[member] = s.reports[member]
			continue
		}
		if items == "=" {
			r = s.reports[member]
			r.Probes = slices.Clone(r.Probes)
			for i := range r.Probes {
				r.Probes[i].Age += s.now.Sub(r.At)
			}
			r.At = s.now
			all[member] = r
			continue
		}
		for item := range strings.SplitSeq(items, ",") {
			s.parseItem(t, d, &r.Report, strings.Fields(item))
		}
		addSync(t, &r.Report)
		addEvidence(&r.Report)
		all[member] = r
	}
	return all
}

func (s *script) parseItem(t *testing.T, d *datadriven.TestData, r *cluster.Report, w []string) {
	if len(w) == 0 {
		return
	}
	var id uint64
	if s.state.Operation != nil {
		id = s.state.Operation.ID
	}
	switch w[0] {
	case "local":
		r.Local = s.parseLocal(t, d, r.Member, id, w[1:])
	case "link":
		l := cluster.Link{Address: w[1], Carrier: true, Gateway: true}
		for _, word := range w[2:] {
			switch word {
			case "down":
				l.Carrier = false
			case "long-down":
				l.Carrier, l.Offline = false, time.Minute
			case "no-gateway":
				l.Gateway = false
			case "missing":
				l.Missing, l.Failed = 4*time.Second, true
			case "foreign":
				l.Foreign = "02:00:00:00:00:99"
			case "replication":
				l.Replication = true
			case "reads", "reads-standbys", "far":
				l.Reads = &cluster.Reads{Near: word != "far", StandbysOnly: word == "reads-standbys"}
			default:
				late, ok := strings.CutPrefix(word, "late=")
				n, err := strconv.Atoi(late)
				if !ok || err != nil {
					d.Fatalf(t, "unknown word %q", word)
				}
				l.Reads = &cluster.Reads{Late: time.Duration(n) * time.Second}
			}
		}
		r.Links = append(r.Links, l)
	case "to": // the member's link to another member, with its blockage
		r.MemberLinks = append(r.MemberLinks, cluster.MemberLink{To: w[1], Address: w[1] + ":9000", State: cluster.LinkUp, Blockage: parseBlockage(t, w[2])})
	case "writes":
		r.Outcome = s.parseOutcome(t, d, w[1:])
	case "patroni":
		r.Patroni = parsePatroni(t, d, w[1:])
	case "fault":
		r.Fault = "its data_dir takes no writes"
	case "unreached":
		a := s.state.Address(w[1])
		r.Unreached = append(r.Unreached, cluster.Unreached{Address: a.Address, Holder: a.Holder, For: seconds(t, w[2])})
	case "returned": // the member's lease returned this many seconds ago, after a silence of 8 s
		silence := cluster.Silence{Member: r.Member, ID: 1, Kind: cluster.SilenceContact, For: 8 * time.Second}
		r.Silences = []cluster.ReportedSilence{{Silence: silence, Ago: seconds(t, w[1])}}
	case "managed":
		r.Managed = true
	case "witness":
		r.Witness = true
	case "site":
		r.Site = w[1]
	case "turns-away", "turned-away":
		r.TurnsAway, r.TurnedAway = w[0] == "turns-away", true
	case "leaving":
		r.Leaving = true
	case "no-readers":
		r.NoReaders = "h2 is further behind than balance.max_lag"
	case "drained":
		r.Drained = id
	case "old-file":
		r.Config = "old"
	case "version":
		r.Version = w[1]
	case "first-leader": // the member has had its first leader for this many seconds
		r.Leaderless = r.Up - seconds(t, w[1])
	case "young":
		r.Up = time.Second
	default:
		r.Probes = append(r.Probes, parseProbe(t, d, w))
	}
}

// parseOutcome parses the words after "writes". ok=SECONDS is the time since a probe succeeded, and assumed,
// served and wrote set the Outcome fields of those names. STEP=SECONDS is how long that step has been
// failing, optionally with code=SQLSTATE, hangs, stuck=SECONDS, storage, certificate, lsn=N and ended=SECONDS.
func (s *script) parseOutcome(t *testing.T, d *datadriven.TestData, w []string) *cluster.Outcome {
	o := new(cluster.Outcome)
	for _, word := range w {
		switch key, value, _ := strings.Cut(word, "="); key {
		case "ok":
			o.Committed = seconds(t, value) + 1
		case "assumed":
			o.Assumed = true
		case "served":
			o.Served = 1
		case "arrived":
			o.Arrived = 1
		case "no_lease", "no_primary", "paused", "login", "write", "commit":
			age := seconds(t, value)
			o.Failure = &cluster.Failure{Step: cluster.WriteStep(key), Worked: age + time.Second, Began: age}
			if o.Failure.Step.Probed() {
				o.Failure.Backend, o.Failure.Timeline, o.Failure.Probed = s.state.Primary, s.state.Timeline, age
			}
		case "code":
			o.Failure.SQLState = value
		case "hangs":
			o.Failure.Hangs, o.Failure.Stuck = true, o.Failure.Probed
		case "stuck":
			o.Failure.Stuck = seconds(t, value)
		case "wrote":
			o.Wrote = 1
		case "certificate":
			o.Failure.Certificate = true
		case "storage":
			o.Failure.Storage = true
		case "lsn":
			o.Failure.LSN = cluster.LSN(atoi(t, value))
		case "ended":
			o.Failure.Ended = seconds(t, value) + 1
		default:
			d.Fatalf(t, "unknown word %q", word)
		}
	}
	return o
}

// addSync derives the primary's SyncView in a report from the probes of the standbys. The view is complete
// unless the primary's item marks the standbys as behind.
func addSync(t *testing.T, r *cluster.Report) {
	var standbys []cluster.SyncStandby
	for _, v := range r.Probes {
		if v.SyncState == "sync" || v.SyncState == "quorum" {
			standbys = append(standbys, cluster.SyncStandby{Backend: v.Backend})
		}
	}
	for i := range r.Probes {
		v := &r.Probes[i]
		if v.Role != cluster.RolePrimary {
			continue
		}
		names, err := cluster.ParseSyncNames(v.SyncNames)
		if err != nil {
			t.Fatal(err)
		}
		seen := cluster.SyncWatch{}.Next(names, 0, standbys)
		if v.Sync == nil {
			seen = seen.Next(names, 0, standbys)
		}
		view := seen.View()
		v.Sync = &view
	}
}

// addEvidence completes the Evidence of each probe, as package health would.
func addEvidence(r *cluster.Report) {
	for i := range r.Probes {
		v := &r.Probes[i]
		if v.Alive && v.Evidence.Answered == 0 {
			v.Evidence.Answered = 100 * time.Millisecond
		}
		if v.Refused {
			v.Evidence.Unanswered = time.Duration(v.Failures-1)*time.Second + 1
		} else if !v.Alive && v.Evidence.Unanswered == 0 {
			v.Evidence.Unanswered = time.Duration(v.Failures) * time.Second
		}
	}
}

// parseBlockage parses TRAFFIC=SECONDS, followed by /SECONDS if the blockage has ended that long ago.
func parseBlockage(t *testing.T, word string) cluster.Blockage {
	of, value, _ := strings.Cut(word, "=")
	lasted, ago, _ := strings.Cut(value, "/")
	return cluster.Blockage{Of: cluster.Traffic(of), For: seconds(t, lasted), Ago: seconds(t, cmp.Or(ago, "0"))}
}

func parseProbe(t *testing.T, d *datadriven.TestData, w []string) cluster.ProbeResult {
	v := cluster.ProbeResult{Backend: w[0], Address: w[0] + ":5432", SystemID: 7, Timeline: 1, Seen: true}
	for _, word := range w[1:] {
		key, value, _ := strings.Cut(word, "=")
		switch key {
		case "primary", "standby":
			v.Alive, v.Ready, v.Streaming = true, true, key == "standby"
			if err := v.Role.UnmarshalText([]byte(key)); err != nil {
				d.Fatalf(t, "%v", err)
			}
		case "no-wal":
			v.Timeline, v.Streaming, v.NoPositions = 0, false, "not supported"
		case "starting":
			v.Alive = true
		case "rejects":
			v.Alive, v.LoginRefused = true, "no pg_hba.conf entry (SQLSTATE 28000)"
		case "dead":
			v.Failures, v.Error, v.Took = atoi(t, value), "timeout", time.Second
		case "refused":
			v.Failures, v.Refused, v.Error = 1, true, "connection refused"
		case "silent", "cut":
			n := time.Duration(atoi(t, value)) * time.Second
			v.Failures, v.Error, v.Evidence = atoi(t, value), "timeout", cluster.Evidence{Answered: n + time.Second/2, Unanswered: n}
			if key == "cut" {
				v.Evidence.Unacknowledged = n
			}
		case string(cluster.RejectedConnection), string(cluster.SilentConnection), string(cluster.LocalPorts):
			v.Evidence = cluster.Evidence{Blockage: parseBlockage(t, word)}
		case "nologin":
			v.Evidence = cluster.Evidence{NoLogin: time.Duration(atoi(t, value)) * time.Second}
		case "heard":
			v.Evidence.Heard = time.Duration(atoi(t, value))*time.Second + 1
		case "times":
			v.Failures = atoi(t, value)
		case "waits":
			v.CommitWaits = true
		case "unseen":
			v.Seen = false
		case "idle":
			v.Streaming = false
		case "no-monitor":
			v.LoginRefused = "password authentication failed (SQLSTATE 28P01)"
		case "old":
			v.Age = time.Minute
		case "age":
			v.Age = time.Duration(atoi(t, value)) * time.Second
		case "tl":
			v.Timeline = uint32(atoi(t, value))
		case "sys":
			v.SystemID = uint64(atoi(t, value))
		case "sync":
			v.SyncState = value
		case "names":
			v.SyncNames = strings.NewReplacer("_", " ", "+", ", ").Replace(value)
		case "last", "at":
			v.LSN = cluster.LSN(atoi(t, value))
		case "lag":
			v.LagBytes = uint64(atoi(t, value))
		case "origin": // a new postmaster has started with this much WAL
			v.PostmasterAt, v.Run.Origin = testStart, cluster.LSN(atoi(t, value))
		case "behind":
			v.Sync = &cluster.SyncView{}
		default:
			d.Fatalf(t, "unknown word %q", word)
		}
	}
	return v
}

func (s *script) parseLocal(t *testing.T, d *datadriven.TestData, member string, id uint64, w []string) *cluster.Local {
	l := &cluster.Local{Backend: "h" + strings.TrimPrefix(member, "m"), SystemID: 7, Timeline: s.state.Timeline, End: 100}
	if err := l.Server.UnmarshalText([]byte(w[0])); err != nil || l.Server.String() != w[0] {
		d.Fatalf(t, "local %q", w[0])
	}
	if l.ServerIs(cluster.ServerStopped, cluster.ServerMissing) {
		l.Postmaster = cluster.PostmasterGone
	} else if !l.ServerIs(cluster.ServerUnknown, cluster.ServerBusy) {
		l.Postmaster = cluster.PostmasterRunning
	}
	for _, word := range w[1:] {
		key, value, _ := strings.Cut(word, "=")
		switch key {
		case "clean":
			l.Clean = true
		case "untried":
			l.Untried = true
		case "keeps":
			l.Keeps = "has commits that the cluster lacks"
		case "expendable":
			l.Expendable = true
		case "mismatches":
			l.Unmet = make([]cluster.HostNeed, atoi(t, value))
		case "defect": // the server could not become the primary, or with a value, could not follow that backend
			d := cluster.Defect{Blocks: cluster.CanLead, Text: "a defect"}
			if value != "" {
				d.Blocks, d.Peer = cluster.CanFollow, value
			}
			l.Readiness = &cluster.Readiness{Defects: []cluster.Defect{d}}
		case "cause": // TEXT/ADVICE of the preceding defect
			defect := &l.Readiness.Defects[0]
			defect.Text, defect.Advice, _ = strings.Cut(value, "/")
		case "login":
			l.NewLogin = value
		case "task":
			l.Task = value
		case "was-primary":
			l.WasPrimary = true
		case "postmaster":
			if err := l.Postmaster.UnmarshalText([]byte(value)); err != nil || l.Postmaster.String() != value {
				d.Fatalf(t, "postmaster %q", value)
			}
		case "age":
			l.Age = time.Duration(atoi(t, value)) * time.Second
		case "answers":
			l.Processes = &cluster.ProcessEvidence{Answered: 100 * time.Millisecond}
		case "idle", "works", "frozen":
			n := time.Duration(atoi(t, value)) * time.Second
			l.Processes = &cluster.ProcessEvidence{Answered: n + time.Second/2, Unanswered: n}
			switch key {
			case "idle":
				l.Processes.Idle = n
			case "frozen":
				l.Processes.Idle, l.Processes.Frozen = n, n
			}
		case "end":
			l.End = cluster.LSN(atoi(t, value))
		case "tl":
			l.Timeline = uint32(atoi(t, value))
		case "sys":
			l.SystemID = uint64(atoi(t, value))
		case "restore-stalls":
			l.Task, l.Problems = cluster.TaskRestore, []cluster.LocalProblem{{Kind: cluster.ProblemRecoveryWaits.String(), Detail: "no data"}}
		case "forked":
			l.History = []cluster.Fork{{Timeline: l.Timeline - 1, End: cluster.LSN(atoi(t, value))}}
		case "detached":
			l.Operation, l.Detached = id, true
		case "promoted":
			l.Operation, l.Promoted, l.Timeline = id, true, s.state.Timeline+1
			l.History = []cluster.Fork{{Timeline: s.state.Timeline, End: l.End}}
		case "stopped":
			l.Operation, l.Stopped, l.Clean = id, true, true
		case "restart": // the agent has handled the request of pgproxy restart; with a value, it has failed
			if l.Restart.Request = s.state.Restart.Request; value != "" {
				l.Restart.Failed = "it did not work"
			}
		case "flushed":
			l.Operation, l.Flushed = id, true
		case "restarted":
			l.Operation, l.Restarted = id, true
		case "failed":
			l.Operation, l.Failed = id, "it did not work"
		case "converted":
			l.Operation, l.Conversion = id, &cluster.Conversion{SystemID: 8, Timeline: 1}
		case "consumed":
			l.Logical.Consumed = id
		case "undone", "aside":
			l.Operation, l.Conversion = id, &cluster.Conversion{Failed: "it did not work", SetAside: key == "aside"}
		case "followers":
			l.Followers = strings.Split(value, "+")
		case "slots": // a name that begins with "p" has the failover flag; the ending "!" means invalidated, and "new" not a copy
			if l.Logical = new(cluster.LogicalReport); l.Server == cluster.ServerPrimary {
				l.Logical.Timeline = l.Timeline
			}
			for _, word := range strings.FieldsFunc(value, func(c rune) bool { return c == '+' }) {
				name, invalid := strings.CutSuffix(word, "!")
				name, own := strings.CutSuffix(name, "new")
				l.Logical.Slots = append(l.Logical.Slots, cluster.SlotState{Name: name, Failover: name[0] == 'p', Synced: !own, Invalid: invalid})
			}
		case "confirm":
			l.Logical.Streaming = strings.Split(value, "+")
		case "gone":
			l.Logical.Gone = strings.Split(value, "+")
		case "listed":
			l.Logical.InForce = s.state.Logical.ID
		case "lapsed":
			l.Logical.Lapsed = true
		case "renamed":
			l.Renamed = true
		case "impostor": // the impostor uses the backend's original application_name
			if g := s.state.Guarantee; g != nil && s.impostor == "" {
				s.impostor = g.StandbyName(value)
			}
			l.Impostors = []cluster.Impostor{{Backend: value, Name: s.impostor, Certain: true, Confirmed: true}}
		case "restores":
			l.Restores = true
		case "unverified":
			l.Impostors = []cluster.Impostor{{Backend: value, Confirmed: true, Pending: true}}
		case "awaited":
			l.Impostors[0].Awaited = cluster.LSN(atoi(t, value))
		case "streamed":
			l.Streamed = cluster.LSN(atoi(t, value))
		case "ahead": // this standby has WAL that the primary has lost
			l.Comparison.Ahead = value
		case "files": // the end of the WAL in a standby's files
			l.WAL = &cluster.WALExtent{Timeline: l.Timeline, High: cluster.LSN(atoi(t, value))}
		case "commits-wait":
			l.Waiting = s.state.Guarantee.ID
		case "no-hot-standby":
			l.NoHotStandby = true
		case "crashed-again":
			l.CrashedAgain = true
		case "in-force":
			l.Guaranteed = s.state.Guarantee.ID
		case "stalled":
			l.Stalled = strings.Split(value, "+")
		case "full":
			l.Storage, l.RecentlyFull = "its disk is full", true
		case "was-full":
			l.RecentlyFull = true
		case "read-only-disk":
			l.Storage = "the file system of /data is read-only"
		case "disk-user":
			l.Disk = &cluster.LocalDisk{Resource: "r0", State: "UpToDate", Users: value}
		case "wal-stalled":
			l.WALStalled = seconds(t, value)
		case "write-hangs":
			l.WriteHangs = seconds(t, value)
		case "update": // the server's program has been replaced
			l.Update = &cluster.Update{Ready: value == "", Installing: value == "installing"}
		case "delayed":
			l.Delayed = true
		case "remote-apply":
			l.RemoteApply = true
		case "advanced": // the server's work last advanced this many seconds ago
			l.Work.Idle = seconds(t, value) + 1
		case "recovers":
			l.Work.Kind, l.Work.For = cluster.WorkCrashRecovery, seconds(t, value)
		case "replay":
			l.Work.Kind, l.ReplayTime = cluster.WorkReplay, seconds(t, value)
		case "weak":
			l.Problems = []cluster.LocalProblem{{Kind: cluster.ProblemDurability.String(), Detail: "a role has synchronous_commit = off"}}
		case "fenced":
			l.Fenced = true
		case "marker":
			l.Marker = true
		case "disk":
			l.DiskHangs = time.Duration(atoi(t, value)) * time.Second
		case "copy": // a DRBD disk, followed by its generations, newest first
			l.Disk = &cluster.LocalDisk{Resource: "r0", State: "UpToDate", Ahead: 5e6}
			for g := range strings.SplitSeq(value, "+") {
				l.Disk.Generations = append(l.Disk.Generations, uint64(atoi(t, g)))
			}
		case "replaying":
			l.Replaying = true
		case "wants-rebuild":
			if b := s.state.Backend(l.Backend); b.Recovery != nil {
				l.Recovery = b.Recovery.ID
			}
			l.WantsRebuild = "too little space"
		case "rebuilt", "trouble":
			if b := s.state.Backend(l.Backend); b.Recovery != nil {
				l.Recovery = b.Recovery.ID
			}
			l.Rebuilt = key == "rebuilt"
			if !l.Rebuilt {
				l.Trouble = "too little space"
			}
		default:
			d.Fatalf(t, "unknown word %q", word)
		}
	}
	return l
}

func parseObservations(t *testing.T, d *datadriven.TestData) map[string]cluster.Observation {
	all := map[string]cluster.Observation{}
	for line := range strings.Lines(d.Input) {
		words := strings.Fields(line)
		o := cluster.Observation{Backend: words[0], Address: words[0] + ":5432", At: testStart, SystemID: 7, Timeline: 1}
		for _, w := range words[1:] {
			key, value, _ := strings.Cut(w, "=")
			n, err := strconv.Atoi(value)
			if err != nil && value != "" {
				d.Fatalf(t, "%v", err)
			}
			switch key {
			case "primary", "moved":
				o.Alive, o.Ready, o.Role = true, true, cluster.RolePrimary
				if key == "moved" {
					o.Address = "elsewhere:5432"
				}
			case "standby":
				o.Alive, o.Ready, o.Role, o.Streaming = true, true, cluster.RoleStandby, true
			case "idle":
				o.Streaming = false
			case "started":
				o.PostmasterAt = testStart.Add(time.Duration(n) * time.Second)
			case "stopping":
				o.Alive, o.StartsOrStops = true, true
			case "no-wal":
				o.Timeline, o.Streaming, o.NoPositions = 0, false, "not supported"
			case "starting":
				o.Alive = true
				o.Err = errors.New("FATAL: the database system is starting up (SQLSTATE 57P03)")
			case "dead":
				o.Failures = n
				o.Err = errors.New("connection refused")
			case "tl":
				o.Timeline = uint32(n)
			case "sys":
				o.SystemID = uint64(n)
			default:
				d.Fatalf(t, "unknown word %q", w)
			}
		}
		all[o.Backend] = o
	}
	return all
}
