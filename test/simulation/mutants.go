package simulation

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// mutant identifies a deliberate bug. The assertions must detect every one of them.
type mutant uint8

const (
	noMutant              mutant = iota
	grantWithoutRound            // the leader grants leases without confirming its leadership (S1)
	grantBeforeBarrier           // a new leader grants leases before it has applied its Raft log (S1)
	countFromReceipt             // a member counts its lease from the response, not the request (S1)
	takeUnapplied                // a member accepts a lease for an epoch that it has not applied (S1)
	routeWithoutLease            // a member sends a write without checking its lease (S1)
	forwardWithoutLease          // a member forwards a response without rechecking its lease (S1)
	noBarrier                    // the leader does not wait for the members to pass the barrier (S2)
	noWaitAfterElection          // a new leader does not wait for earlier leases to expire (S2)
	acknowledgeEarly             // a member acknowledges the barrier but keeps its lease (S2)
	promoteWithoutConfirm        // an agent acts without the leader's confirmation (S3)
	oneVoterIsEnough             // the leader's own probe is enough to declare a server down (S4)
	slowIsHung                   // a slow server is treated as hung (S4)
	silentIsLost                 // a host is treated as lost because its server does not respond (S4)
	notTheNewest                 // a standby other than the most advanced one is promoted (S5)
	syncForgotten                // the recorded synchronous standbys are ignored (S5)
	markForgotten                // a server that is marked for a rebuild is used like any other (S6)
	newerTimelineTouched         // an agent stops a server that is on a newer timeline (S6)
	sameTimelineRewound          // an agent assumes that equal timeline IDs mean equal history (S6)
	undetachedCounts             // a standby that still streams from the old primary is a candidate (S5)
	neverFenced                  // an agent does not fence a primary that has no majority (S7)
	addressWithoutLease          // a member keeps the virtual IP after its lease has expired (S8)
	addressForEver               // the virtual IP is added with a practically unlimited lifetime (S8)
	addressFollowsLeader         // the virtual IP always moves to the leader (S8)
	witnessIsFit                 // a witness may hold the virtual IP (S8)
	cutOffIsFit                  // a member that cannot reach the primary keeps the virtual IP (S8)
	markerOverlooked             // an agent starts a server whose rewind was interrupted (S9)
	wipedVoterVotes              // a member with an erased disk votes under its old identity
	changeNotRecorded            // a new synchronous standby is ignored until the change is complete (S5)
	shownIsInForce               // synchronous_standby_names counts as soon as the server shows it (S5)
	spareNames                   // PostgreSQL chooses the synchronous standby itself (S5)
	warningOverlooked            // a commit whose wait was canceled is reported as successful (S5)
	anyCopyKept                  // a failover keeps a logical slot whatever its consumer has received (S13)
	chosenIsHolder               // a standby is a holder as soon as the leader has chosen it (S13)
	listShrinksAlone             // the agent stops waiting for a standby without the leader (S13)
	linkNotRecorded              // an agent starts the new version without recording that first (S14)
	copiedControlTrusted         // the leader trusts a control file that pg_rewind has copied (S6)
	waitsFromProcessStart        // the primary's time to start counts from the start of the members (S4)
	lossUnbounded                // the leader ignores the record of the commits (S5)
	surplusIgnored               // an agent rewinds its server whatever commits it has (S6)
	blockageForgotten            // a member does not report a blockage that has just ended (S4)
	serverNotTested              // a stalled check of a member counts against its server
	shortageStopsLeases          // a leader without descriptors grants no lease
	maintenanceCounts            // WAL without commits counts for failover.max_loss
	lastMutant
)

// String returns the mutant's name, which is also the name of its subtest.
func (m mutant) String() string {
	return [...]string{
		"none", "grant without a round", "grant before the barrier", "count from receipt", "take unapplied",
		"route without a lease", "forward without a lease", "no barrier", "no wait after an election",
		"acknowledge early", "promote without confirmation", "one voter is enough", "slow is hung", "silent is lost", "not the newest",
		"synchronous standbys forgotten", "mark forgotten", "newer timeline touched", "same timeline rewound",
		"undetached counts", "never fenced", "address without a lease", "address for ever", "address follows the leader",
		"witness is fit", "cut off is fit", "marker overlooked", "wiped voter votes",
		"change not recorded", "shown is in force", "spare names", "warning overlooked",
		"any copy kept", "chosen is holder", "list shrinks alone", "link not recorded", "copied control file trusted",
		"waits from process start", "loss unbounded", "surplus ignored", "blockage forgotten",
		"server not tested", "shortage stops leases", "maintenance counts",
	}[m]
}

// shape adjusts the parameters of a run so that the mutant's bug is likely to have an effect.
func (m mutant) shape(h shape) shape {
	if m != noMutant {
		h.faults = max(h.faults, 6)
	}
	switch m {
	case grantBeforeBarrier, takeUnapplied:
		h.lagging = 0.5
	case notTheNewest:
		h.sync, h.servers = "", 3
	case syncForgotten:
		h.sync, h.servers = "FIRST 1 (h1, h2, h3)", 3
	case newerTimelineTouched, sameTimelineRewound:
		h.meddling, h.switches = true, true
	case grantWithoutRound:
		h.belief = 3 * time.Second
	case noWaitAfterElection, markerOverlooked:
		h.switches, h.faults = true, 14
	case promoteWithoutConfirm:
		h.lagging, h.pauses = 0.3, 0.002
	case neverFenced, addressWithoutLease, anyCopyKept, listShrinksAlone:
		h.apart = 14 * time.Second
	case addressFollowsLeader:
		h.late, h.loss, h.pauses, h.lagging = 0, 0, 0, 0
	case cutOffIsFit:
		h.late, h.loss, h.pauses, h.lagging = 0, 0, 0, 0
		h.servers, h.sync, h.switches, h.meddling = 2, "", true, false
		h.links, h.faults, h.apart = true, 2, 8*time.Second // longer than apartBound
	case witnessIsFit:
		h.servers, h.sync = 2, ""
	case changeNotRecorded, shownIsInForce, spareNames, warningOverlooked:
		h.servers, h.faults, h.switches = 3, 0, false // loseInTurn provides the faults
	case noMutant:
	default:
	}
	return h
}

// input injects the mutant's bug into the input of failover.Decide.
func (m mutant) input(in failover.Input) failover.Input {
	switch m {
	case oneVoterIsEnough:
		in.Voters = []string{in.Self}
	case slowIsHung:
		in.Reports = mutateReports(in.Reports, func(r *cluster.Report) {
			if r.Local != nil && r.Local.Processes != nil {
				processes := *r.Local.Processes
				processes.Idle = processes.Unanswered
				local := *r.Local
				r.Local, local.Processes = &local, &processes
			}
		})
	case silentIsLost:
		in.Reports = mutateReports(in.Reports, func(r *cluster.Report) {
			r.Probes = slices.Clone(r.Probes)
			for i := range r.Probes {
				r.Probes[i].Evidence.Unacknowledged = r.Probes[i].Evidence.Unanswered
			}
		})
	case witnessIsFit:
		in.Reports = mutateReports(in.Reports, func(r *cluster.Report) { r.Witness = false })
	case cutOffIsFit:
		in.Reports = mutateReports(in.Reports, func(r *cluster.Report) {
			if a := in.State.Address(virtualAddress); a != nil && a.Holder == r.Member {
				r.Probes = slices.DeleteFunc(slices.Clone(r.Probes), func(p cluster.ProbeResult) bool { return p.Backend == in.State.Primary })
			}
		})
	case undetachedCounts:
		in.Reports = mutateReports(in.Reports, func(r *cluster.Report) {
			if o := in.State.Operation; o != nil && r.Local != nil {
				local := *r.Local
				r.Local, local.Detached, local.Operation = &local, true, o.ID
			}
		})
	case copiedControlTrusted:
		in.Reports = mutateReports(in.Reports, func(r *cluster.Report) {
			if r.Local != nil && r.Local.Task == cluster.TaskRewind {
				local := *r.Local
				r.Local, local.Task = &local, ""
			}
		})
	case changeNotRecorded, spareNames:
		// Remove the known WAL positions of the servers, which would otherwise mask the bug in most runs.
		in.Known.Logs = nil
		in.State = changed(in.State, func(s *cluster.State) {
			if s.Logs = nil; m == changeNotRecorded {
				onlyOld(s)
			}
		})
	case waitsFromProcessStart:
		in.Reports = mutateReports(in.Reports, func(r *cluster.Report) {
			if r.Leaderless = 0; r.Local != nil {
				local := *r.Local
				r.Local, local.Untried = &local, false
			}
		})
	case lossUnbounded:
		in.State = changed(in.State, func(s *cluster.State) { s.Marks.Commits = nil })
	case syncForgotten:
		in.State = changed(in.State, func(s *cluster.State) { s.Sync = cluster.Sync{} })
	case markForgotten:
		in.State = unmarked(in.State)
	case giveToAnyDisk:
		in.State = m.mutateState(in.State)
	default:
	}
	return in
}

// mutateReports returns a copy of reports in which f has modified each report.
func mutateReports(reports map[string]cluster.Reported, f func(*cluster.Report)) map[string]cluster.Reported {
	next := make(map[string]cluster.Reported, len(reports))
	for member, r := range reports {
		f(&r.Report)
		next[member] = r
	}
	return next
}

// decision injects the mutant's bug into the result of failover.Decide.
func (m mutant) decision(in failover.Input, d failover.Decision) failover.Decision {
	a, own := in.State.Address(virtualAddress), in.Reports[in.Self]
	if m == addressFollowsLeader && len(d.Commands) == 0 && a != nil && a.Holder != in.Self && own.Local != nil {
		d.Commands = []cluster.Command{{
			Kind: cluster.KindHold, At: in.Now, Expect: in.State.Epoch, Address: virtualAddress, Member: in.Self, Reason: "it leads",
		}}
	}
	for _, c := range d.Commands {
		if m == anyCopyKept && c.Slots != nil {
			c.Slots.Lose = nil
		}
	}
	if m != notTheNewest {
		return d
	}
	for i := range d.Commands {
		c := &d.Commands[i]
		o := in.State.Operation
		if c.Kind != cluster.KindAdvance || c.Phase != cluster.PhasePromote || o == nil || o.Kind != cluster.Failover {
			continue
		}
		for _, b := range in.State.Backends {
			r, ok := in.Reports[b.Agent]
			if ok && b.Name != c.Backend && !b.Rebuild && r.Local != nil && r.Local.Operation == o.ID && r.Local.Detached {
				c.Backend = b.Name
				break
			}
		}
	}
	return d
}

// seen injects the mutant's bug into the cluster state that an agent sees.
func (m mutant) seen(s *cluster.State, backend string, timeline uint32) *cluster.State {
	switch m {
	case markForgotten:
		return unmarked(s)
	case surplusIgnored:
		return changed(s, func(s *cluster.State) { s.MaxLoss = 0 })
	case newerTimelineTouched:
		if s.Timeline < timeline && s.Operation == nil && s.Primary != "" && s.Primary != backend {
			return changed(s, func(s *cluster.State) { s.Timeline = timeline + 1 })
		}
	default:
	}
	return s
}

func unmarked(s *cluster.State) *cluster.State {
	return changed(s, func(s *cluster.State) {
		for i := range s.Backends {
			b := &s.Backends[i]
			b.Rebuild, b.Recovery = false, nil
			if b.Status == cluster.StatusRecovering {
				b.Status = cluster.StatusUp
			}
		}
	})
}

// changed returns a copy of s, modified by f.
func changed(s *cluster.State, f func(*cluster.State)) *cluster.State {
	next := *s
	next.Backends = append([]cluster.Backend(nil), s.Backends...)
	f(&next)
	return &next
}
