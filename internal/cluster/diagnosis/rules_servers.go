package diagnosis

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/public"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
)

// operationGrace is how long a failover or switchover may take before it is a problem.
const operationGrace = time.Minute

// primary finds a failover or switchover that takes too long, or the lack of a primary without one.
func primary(s *Snapshot) []Finding {
	hasPrimary := slices.ContainsFunc(s.State.Backends, func(b cluster.Backend) bool { return b.Role == cluster.RolePrimary })
	switch o := s.State.Operation; {
	case s.CutOff:
	case s.State.Restore != nil:
		return []Finding{found(Finding{Kind: "restore", Backend: s.State.Restore.Backend, Since: s.State.Restore.Since}, s.restoreStep())}
	case o != nil && o.Kind.Planned() && s.Reports.Advancing(s.State, s.Now):
	case o != nil && s.Now.Sub(o.Began) > operationGrace+cmp.Or(s.State.Upgrading(), &cluster.Upgrade{}).MaxPause:
		return []Finding{found(Finding{Kind: "operation_late"}, o.Kind.String())}
	case o == nil && !hasPrimary && !s.NoBackends && !s.OnlyReads:
		return []Finding{found(Finding{Kind: "no_primary"}, "")}
	}
	return nil
}

// servers finds the servers that are not in use or whose agent has failed, unless pgproxy is dealing with them.
func servers(s *Snapshot) (all []Finding) {
	if s.CutOff || s.State.Restore != nil {
		return nil
	}
	for i := range s.State.Backends {
		b := &s.State.Backends[i]
		if l := s.agent(b); !s.handled(b) || l != nil && l.Failing != "" {
			if f, ok := s.serverProblem(b); ok {
				all = append(all, f)
			}
		}
	}
	return all
}

// handled reports whether an agent or an operation is working on b, or a recorded problem explains its state.
func (s *Snapshot) handled(b *cluster.Backend) bool {
	if o := s.State.Operation; o != nil {
		takesDisk := cmp.Or(o.Candidate, o.Target) == b.Name && b.Status == cluster.StatusWaiting && s.Now.Sub(o.Began) <= operationGrace
		if o.Old == b.Name || takesDisk {
			return true
		}
	}
	if l := s.Reports.RecoveringPrimary(s.State); l != nil && l.Backend == b.Name {
		return true
	}
	return s.step(b) != "" || slices.ContainsFunc(s.State.Problems, func(p cluster.Problem) bool {
		return p.Backend == b.Name && slices.Contains([]cluster.ProblemKind{
			cluster.ProblemRecoveryWaits, cluster.ProblemAgentLockedOut, cluster.ProblemNotAdopted, cluster.ProblemCommitsKept,
		}, p.Kind)
	})
}

// serverProblem returns the problem of b. ok is false if it has none.
func (s *Snapshot) serverProblem(b *cluster.Backend) (f Finding, ok bool) {
	if f.Backend = b.Name; b.Status != cluster.StatusUp {
		f.Since = b.Since
	}
	if trouble := s.agent(b).AnyTrouble(); trouble != "" {
		f.Kind, f.Repeated = "agent", s.agent(b).Failing != ""
		return found(f, trouble), true
	}
	o, seen := Observed(s.Observations, b)
	shown := public.Observation(o)
	failure, shownFailure := o.Failure(), shown.Failure()
	join := func(text, cause string) string { return strings.TrimSuffix(text+": "+cause, ": ") }
	switch {
	case s.merelySilent(b, o):
	case !o.Alive && (b.Status == cluster.StatusQuarantined || b.Status == cluster.StatusUp && seen):
		const text = "this member cannot reach the server"
		f.Kind, f.Text, f.Public = "node_quarantined", join(text, failure), join(text, shownFailure)
	case b.Status == cluster.StatusQuarantined:
		const text = "the server is quarantined and an operator must inspect it; see pgproxy events"
		f.Kind, f.Text, f.Public = "node_quarantined", text, text
	case b.Status == cluster.StatusDown && o.Alive && !o.Ready && !o.StartsOrStops:
		// The event that explains the status is outdated.
		f.Kind, f.Text, f.Public = "node_down", join(admitsNoMember, failure), join(admitsNoMember, shownFailure)
		if p := s.State.Problem(b.Name); p != nil && p.Kind == cluster.ProblemNotReplaced {
			e := Explain(s.State, b, o)
			f.Text, f.Public = f.Text+"; "+e.Reason, f.Public+"; "+e.publicReason()
		}
	case b.Status == cluster.StatusDown:
		const text = "the server is down"
		e := Explain(s.State, b, o)
		f.Kind, f.Text, f.Public = "node_down", e.Reason, e.publicReason()
		if !o.Ready || e.Reason == "" {
			f.Text, f.Public = join(text, cmp.Or(f.Text, failure)), join(text, cmp.Or(f.Public, shownFailure))
		}
		if l := s.agent(b); l != nil && l.StaysStopped {
			if e.Problem == nil { // The event describes a moment of the shutdown.
				f.Text, f.Public = text, text
			}
			advice := "; it was shut down outside pgproxy, and stays stopped: on " + b.Agent + ", run `sudo pgproxy server start`"
			f.Text, f.Public = f.Text+advice, f.Public+advice
		}
	}
	return f, f.Kind != ""
}

// merelySilent reports whether a tolerated silence explains why this member does not reach b, or why the standby b is down.
func (s *Snapshot) merelySilent(b *cluster.Backend, o cluster.Observation) bool {
	recent := func(since time.Time) bool { return !o.Refused && s.Now.Sub(since).Abs() < s.State.Timers().GiveUp() }
	if b.Status == cluster.StatusDown && b.Role == cluster.RoleStandby && recent(b.Since) {
		for _, e := range slices.Backward(s.State.Events) {
			if e.Kind == cluster.EventNodeDown && e.Backend == b.Name {
				return e.Cause.Is(cause.HostLost, cause.HostAndMemberLost, cause.HostFrozen, cause.CutOff, cause.NotSeen)
			}
		}
	}
	return b.Status == cluster.StatusUp && recent(o.FailingSince)
}

// limitedService notes a standby cluster, and each server without WAL positions.
func limitedService(s *Snapshot) (all []Finding) {
	if s.OnlyReads {
		all = append(all, found(Finding{Kind: "standby_cluster", Since: s.Now}, ""))
	}
	for _, b := range s.State.Backends {
		if why := s.Observations[b.Name].NoPositions; why != "" {
			all = append(all, found(Finding{Kind: "no_wal_positions", Backend: b.Name, Since: b.Since}, why))
		}
	}
	return all
}

// eachStandbyReport calls compare for each standby that is up, with the reports of its agent and of the primary's.
func (s *Snapshot) eachStandbyReport(compare func(b *cluster.Backend, own, primary *cluster.Local)) {
	primary := s.State.UpPrimary()
	if primary == nil || s.agent(primary) == nil {
		return
	}
	for i := range s.State.Backends {
		if b := &s.State.Backends[i]; b != primary && b.Status == cluster.StatusUp && s.agent(b) != nil {
			compare(b, s.agent(b), s.agent(primary))
		}
	}
}

// settingsDiffer notes each standby that runs with other settings or HBA rules than the primary.
func settingsDiffer(s *Snapshot) (all []Finding) {
	s.eachStandbyReport(func(b *cluster.Backend, l, primary *cluster.Local) {
		own, reference := cluster.Values(l.Settings), cluster.Values(primary.Settings)
		if own == nil || reference == nil {
			return
		}
		if l.MoreSettings != nil && primary.MoreSettings != nil {
			own, reference = own.With(l.MoreSettings), reference.With(primary.MoreSettings)
		}
		var differ []string
		const feedback = "hot_standby_feedback"
		if l.Delayed && own[feedback] == "on" {
			all = append(all, found(Finding{Kind: "delayed_feedback", Backend: b.Name, Since: b.Since}, ""))
		}
		for _, name := range own.Differing(reference) {
			if name != feedback || !l.Delayed {
				differ = append(differ, cluster.DescribeDifference(name, own[name], reference[name], s.State.Primary))
			}
		}
		if len(differ) > 0 {
			all = append(all, found(Finding{Kind: "settings_differ", Backend: b.Name, Since: b.Since}, strings.Join(differ, "; ")))
		}
	})
	return all
}

// settingsRejected finds the shared settings that an agent has undone.
func settingsRejected(s *Snapshot) (all []Finding) {
	for i := range s.State.Backends {
		b := &s.State.Backends[i]
		var texts []string
		for _, r := range cmp.Or(s.agent(b), new(cluster.Local)).Shared.Rejected {
			texts = append(texts, r.Explain(s.State))
		}
		if len(texts) > 0 {
			all = append(all, found(Finding{Kind: "setting_rejected", Backend: b.Name}, strings.Join(texts, "; ")))
		}
	}
	return all
}

// diskSpace finds the standbys whose WAL the primary has given up for space, and what else fills a server's disk.
func diskSpace(s *Snapshot) (all []Finding) {
	for i := range s.State.Backends {
		b := &s.State.Backends[i]
		l := cmp.Or(s.agent(b), new(cluster.Local))
		for _, standby := range l.WALGivenUp {
			all = append(all, found(Finding{Kind: "wal_given_up", Backend: standby}, b.Name))
		}
		if len(l.SpaceUsers) > 0 {
			all = append(all, found(Finding{Kind: "space_held", Backend: b.Name}, strings.Join(l.SpaceUsers, "; ")))
		}
	}
	return all
}

// extensionsMissing finds each standby whose host lacks files of an extension that works on the primary. That is only
// a note if the standby is never promoted automatically.
func extensionsMissing(s *Snapshot) (all []Finding) {
	s.eachStandbyReport(func(b *cluster.Backend, l, primary *cluster.Local) {
		names := slices.DeleteFunc(slices.Clone(l.MissingExtensions), func(name string) bool { return slices.Contains(primary.MissingExtensions, name) })
		if len(names) > 0 {
			f := found(Finding{Kind: "extension_missing", Backend: b.Name, Since: b.Since}, strings.Join(names, ", "))
			f.Note = b.Preference.Priority() == 0
			all = append(all, f)
		}
	})
	return all
}

// differenceReportedAfter is how long a standby must differ from the primary to be reported. A change of the configuration or
// of a file reaches the servers one after the other.
const differenceReportedAfter = 5 * time.Second

// lastingDifference returns this member's observation of b if it is a standby that has differed from the primary for a while.
func (s *Snapshot) lastingDifference(b *cluster.Backend) (o cluster.Observation) {
	seen := s.Observations[b.Name]
	if s.State.UpStandby(b.Name) != nil && !seen.DiffersSince.IsZero() && s.Now.Sub(seen.DiffersSince) >= differenceReportedAfter {
		return seen
	}
	return o
}

// resultsDiffer notes each standby that is excluded from reads, because it could compute other results than the primary.
func resultsDiffer(s *Snapshot) (all []Finding) {
	for i := range s.State.Backends {
		b := &s.State.Backends[i]
		if o := s.lastingDifference(b); o.Exclusion() != "" {
			all = append(all, found(Finding{Kind: "results_differ", Backend: b.Name, Since: o.DiffersSince}, o.Exclusion()))
		}
	}
	return all
}

// hostsDiffer finds each standby whose host lacks something that the databases have on the primary, or has another version
// of it. That is only a note if the standby is never promoted automatically.
func hostsDiffer(s *Snapshot) (all []Finding) {
	unmet := make(map[string][]cluster.HostNeed)
	s.eachStandbyReport(func(b *cluster.Backend, l, primary *cluster.Local) {
		if primary.HostChecked {
			unmet[b.Name] = slices.DeleteFunc(slices.Clone(l.Unmet), func(n cluster.HostNeed) bool { return slices.Contains(primary.Unmet, n) })
		}
	})
	for i := range s.State.Backends {
		b := &s.State.Backends[i]
		texts := []string{describeNeeds(unmet[b.Name]), cluster.DescribeItems(s.lastingDifference(b).Host.Mismatches())}
		if texts = slices.DeleteFunc(texts, func(text string) bool { return text == "" }); len(texts) > 0 {
			f := found(Finding{Kind: "host_differs", Backend: b.Name, Since: b.Since}, strings.Join(texts, "; "))
			f.Note = b.Preference.Priority() == 0
			all = append(all, f)
		}
	}
	return all
}

// primaryNeeds finds the collations, files and time zones that the primary's host does not provide as the databases need them.
func primaryNeeds(s *Snapshot) (all []Finding) {
	b := s.State.UpPrimary()
	if b == nil {
		return nil
	}
	var changed, missing []cluster.HostNeed
	for _, n := range cmp.Or(s.agent(b), new(cluster.Local)).Unmet {
		if n.Missing {
			missing = append(missing, n)
		} else {
			changed = append(changed, n)
		}
	}
	if len(changed) > 0 {
		database := changed[0].Database
		var refresh []string // for all of its collations, so that one REINDEX is enough
		for _, n := range changed {
			if n.Database == database {
				refresh = append(refresh, n.RefreshSQL())
			}
		}
		repair := fmt.Sprintf("; in database %s run REINDEX DATABASE %s and then %s", database, sqlquote.Identifier(database), strings.Join(refresh, "; "))
		all = append(all, found(Finding{Kind: "collation_changed", Backend: b.Name}, describeNeeds(changed)+repair))
	}
	// Report only what a standby has. The rest is left over in the catalog, like an extension that nothing uses.
	var lacked []string
	s.eachStandbyReport(func(_ *cluster.Backend, l, primary *cluster.Local) {
		if !l.HostChecked {
			return
		}
		for _, n := range missing {
			if !slices.Contains(l.Unmet, n) {
				lacked = append(lacked, n.Name())
			}
		}
		for _, name := range primary.MissingExtensions {
			if !slices.Contains(l.MissingExtensions, name) {
				lacked = append(lacked, "the extension "+name)
			}
		}
	})
	for i := range s.State.Backends {
		for _, item := range s.lastingDifference(&s.State.Backends[i]).Host.Items() {
			if item.Kind == cluster.ItemZone && item.InUse && item.PrimaryLacks {
				lacked = append(lacked, item.Subject())
			}
		}
	}
	if slices.Sort(lacked); len(lacked) > 0 {
		all = append(all, found(Finding{Kind: "primary_lacks", Backend: b.Name}, strings.Join(slices.Compact(lacked), ", ")))
	}
	return all
}

// describeNeeds describes the first few unmet needs.
func describeNeeds(all []cluster.HostNeed) string {
	const most = 3
	var texts []string
	for _, n := range all[:min(len(all), most)] {
		texts = append(texts, n.Name()+": "+n.State())
	}
	if len(all) > most {
		texts = append(texts, "and more")
	}
	return strings.Join(texts, "; ")
}

// synchronous finds that failover.synchronous is configured, but that pgproxy does not manage the synchronous
// standbys.
func synchronous(s *Snapshot) []Finding {
	b := s.State.Backend(s.State.Primary)
	if b == nil || s.State.Guarantee != nil {
		return nil
	}
	l := s.Reports[b.Agent].Local
	if !s.Synchronous && !s.autoSyncDue(l) {
		return nil
	}
	why := "the members' configuration files differ, or the agent cannot query the primary"
	switch {
	case l == nil:
		why = "the agent of the primary does not report"
	case len(l.SyncReceivers) > 0:
		why = "the primary's own synchronous_standby_names lists a receiver that is not in backends, which pgproxy would drop; " +
			"remove that setting, or set failover.synchronous to auto to keep it"
	case !s.Synchronous && len(l.CaughtUp) == 0:
		why = "no standby has caught up yet"
	}
	f := found(Finding{Kind: "synchronous_not_in_effect", Backend: b.Name, Since: b.Since}, why)
	f.Public = f.Text
	return []Finding{f}
}

// autoSyncDue reports whether failover.synchronous is auto, and a standby is up that it would use. primary may be nil.
func (s *Snapshot) autoSyncDue(primary *cluster.Local) bool {
	if !s.AutoSync || primary == nil || primary.OwnSyncNames || !s.State.AutoSyncApplies() {
		return false
	}
	return slices.ContainsFunc(s.State.Backends, func(b cluster.Backend) bool {
		l := s.Reports.RunningStandby(s.State, b.Name)
		return l != nil && b.Status == cluster.StatusUp && b.Preference.MayBeSynchronous() && !(l.Delayed && primary.RemoteApply)
	})
}
