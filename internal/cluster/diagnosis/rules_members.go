package diagnosis

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/public"
)

// members finds the lost members, and those whose file differs from the cluster state.
func members(s *Snapshot) (all []Finding) {
	if s.CutOff {
		return nil
	}
	for _, m := range s.Members {
		if m.Tolerated {
			all = append(all, found(Finding{Kind: "member_silent", Member: m.Name}, ""))
		} else if m.Lost {
			all = append(all, found(Finding{Kind: "member_lost", Member: m.Name}, ""))
		} else if differs := s.Reports[m.Name].Differs; differs != "" {
			all = append(all, found(Finding{Kind: "configuration", Member: m.Name}, differs))
		}
	}
	return all
}

// frequentSilences finds the members that keep falling silent.
func frequentSilences(s *Snapshot) (all []Finding) {
	for _, m := range s.Members {
		if since, frequent := s.State.KeepsFallingSilent(m.Name, s.Now); frequent {
			all = append(all, found(Finding{Kind: "often_silent", Member: m.Name, Since: since}, ""))
		}
	}
	return all
}

// stallReportedFor is how long an event loop stall remains listed as a problem, so that a Prometheus scrape
// can see it.
const stallReportedFor = time.Minute

// memberFaults finds the faults that members report about themselves.
func memberFaults(s *Snapshot) (all []Finding) {
	for _, member := range slices.Sorted(maps.Keys(s.Reports)) {
		r := s.Reports[member]
		if why := s.Reports.CannotServe(member, s.Now, s.State.Timers().GiveUp()); why != "" {
			f := found(Finding{Kind: "cannot_serve", Member: member, Since: s.Now}, why)
			if failure := r.Outcome.Failing(); failure != nil {
				f.Since = before(r, failure.Began)
			}
			if shown := public.Reports(s.Reports).CannotServe(member, s.Now, 0); shown != "" {
				f.Public = found(f, shown).Text
			}
			if r.TurnsAway {
				const effect = "; it refuses writing clients, so that they use another site"
				f.Text, f.Public = f.Text+effect, f.Public+effect
			}
			all = append(all, f)
		}
		if r.TwoHostsFault != "" {
			all = append(all, found(Finding{Kind: "two_hosts_unready", Member: member, Since: s.Now}, r.TwoHostsFault))
		}
		if r.HBAFault != "" {
			all = append(all, found(Finding{Kind: "members_not_admitted", Member: member, Since: s.Now}, r.HBAFault))
		}
		if r.BootFault != "" {
			all = append(all, found(Finding{Kind: "wrong_boot", Member: member, Since: s.Now}, r.BootFault))
		}
		if r.EarlierSetUp != "" {
			all = append(all, found(Finding{Kind: "earlier_init", Member: member, Since: before(r, r.Up)}, r.EarlierSetUp))
		}
		if r.FailingHooks != "" {
			all = append(all, found(Finding{Kind: "hook_failing", Member: member, Since: before(r, r.FailingHooksFor)}, r.FailingHooks))
		}
		if r.LoopStall > 0 && s.Now.Sub(r.At)+r.LoopStall < stallReportedFor {
			all = append(all, found(Finding{Kind: "loop_stalled", Member: member, Since: before(r, r.LoopStall)}, ""))
		}
	}
	return all
}

// before converts an age in a report to a time. It is rounded, so that successive reports give the same time.
func before(r cluster.Reported, age time.Duration) time.Time {
	return r.At.Add(-age).Round(time.Second)
}

// reporting returns the sorted names of the members whose reports are current.
func (s *Snapshot) reporting() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.Reports)), func(m string) bool { return s.Reports[m].Stale(s.Now) })
}

// patroni finds the members' troubles with Patroni, and notes that Patroni is paused.
func patroni(s *Snapshot) (all []Finding) {
	var pausedSince time.Time
	for _, member := range s.reporting() {
		r := s.Reports[member]
		if r.Patroni == nil {
			continue
		}
		if r.Patroni.Trouble != "" {
			all = append(all, found(Finding{Kind: "patroni", Member: member, Since: before(r, r.Patroni.TroubleFor)}, r.Patroni.Trouble))
		}
		if r.Patroni.Paused && pausedSince.IsZero() {
			pausedSince = before(r, r.Patroni.PausedFor)
		}
	}
	if !pausedSince.IsZero() {
		all = append(all, found(Finding{Kind: "patroni_paused", Since: pausedSince}, ""))
	}
	return all
}

// keysDiffer finds each reachable member whose value of one of Report.Keys is not the most common one. In a tie,
// the members on both sides have the problem.
func keysDiffer(s *Snapshot) (all []Finding) {
	names := s.reporting()
	having := func(key, value string) []string {
		return slices.DeleteFunc(slices.Clone(names), func(m string) bool { return s.Reports[m].Keys[key] != value })
	}
	for _, member := range names {
		var differ []string
		for key, own := range s.Reports[member].Keys {
			for _, other := range names {
				if value := s.Reports[other].Keys[key]; value != "" && value != own && len(having(key, value)) >= len(having(key, own)) {
					differ = append(differ, fmt.Sprintf("%s is %s on %s, but %s on %s", key, own, member, value, strings.Join(having(key, value), ", ")))
					break
				}
			}
		}
		if slices.Sort(differ); len(differ) > 0 {
			all = append(all, found(Finding{Kind: "keys_differ", Member: member, Since: s.Now}, strings.Join(differ, "; ")))
		}
	}
	return all
}

// membersDiffer notes each reachable member with a key or client rules that are not the most common ones. In a tie,
// the members on both sides get the note.
func membersDiffer(s *Snapshot) (all []Finding) {
	names := slices.DeleteFunc(s.reporting(), func(m string) bool { return s.Reports[m].Compared == nil })
	having := func(key, value string) []string {
		return slices.DeleteFunc(slices.Clone(names), func(m string) bool { return !cluster.SameValue(s.Reports[m].Compared[key], value) })
	}
	for _, member := range names {
		own, differ := s.Reports[member].Compared, make(map[string]string)
		for _, other := range names {
			theirs := s.Reports[other].Compared
			for _, key := range own.Differing(theirs) {
				if where := having(key, theirs[key]); len(where) >= len(having(key, own[key])) {
					differ[key] = cluster.DescribeDifference(key, own[key], theirs[key], strings.Join(where, ", "))
				}
			}
		}
		if len(differ) > 0 {
			all = append(all, found(Finding{Kind: "members_differ", Member: member}, strings.Join(slices.Sorted(maps.Values(differ)), "; ")))
		}
	}
	return all
}

// twoHosts finds the limits of a cluster of two members, a failed disk, and a fence agent that is failing.
func twoHosts(s *Snapshot) (all []Finding) {
	if len(s.Indispensable) > 0 {
		all = append(all, found(Finding{Kind: "host_needed", Since: s.Started}, strings.Join(s.Indispensable, " or ")))
	}
	for _, warning := range s.SlowDevices {
		all = append(all, found(Finding{Kind: "fence_slow", Since: s.Started}, warning))
	}
	if s.Broken != "" {
		text := "the cluster cannot record any change, because this member's data_dir takes no writes; " +
			"repair it, or switch " + s.Broken + " off and run pgproxy takeover on " + s.Healthy
		all = append(all, Finding{Kind: "two_hosts_unready", Member: s.Broken, Since: s.Now, Text: text, Public: text})
	}
	if s.FenceError != "" {
		const failed = "fencing has failed"
		all = append(all, Finding{
			Kind: "two_hosts_unready", Member: s.Member, Since: s.Now, Text: failed + ": " + s.FenceError, Public: failed + " " + public.Hidden,
		})
	}
	return all
}

// HostNeeded returns the text of the note that the loss of one of the hosts would stop writes.
func HostNeeded(hosts ...string) string {
	return found(Finding{Kind: "host_needed"}, strings.Join(hosts, " or ")).Text
}

// EarlierInit returns the text of the note that the earlier pgproxy init has left the described access open.
func EarlierInit(open string) string { return found(Finding{Kind: "earlier_init"}, open).Text }
