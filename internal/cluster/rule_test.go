package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// applyRule checks one rule of Apply in several situations, which all begin with the same State.
type applyRule struct {
	t    *testing.T
	from State
	show func(*State) any // returns the facts that the rule decides
}

// newApplyRule begins with h1 as the primary on timeline 3 of system 7, and with the standbys h2 and h3.
func newApplyRule(t *testing.T, show func(*State) any) applyRule {
	s := State{
		Epoch: 1, Format: Format, Primary: "h1", SystemID: 7, Timeline: 3,
		History: []Fork{{1, 10}, {2, 20}}, PrimaryTerms: []PrimaryTerm{{Timeline: 3, Backend: "h1"}},
	}
	for _, name := range []string{"h1", "h2", "h3"} {
		s.Backends = append(s.Backends, Backend{Name: name, Address: name + ":5432", Agent: name, Status: StatusUp, Role: RoleStandby})
	}
	s.Backends[0].Role = RolePrimary
	return applyRule{t, s, show}
}

// onDisk makes h1 and h2 the hosts of a DRBD disk. Only the disk of h1 has all commits.
func (r applyRule) onDisk() applyRule {
	r.t.Helper()
	return r.after(r.reconfigure(func(all []Spec) []Spec {
		all[0].Storage, all[1].Storage = "drbd", "drbd"
		return all
	}))
}

// upgradeCommitted upgrades h1 to the system 8. No standby has been rebuilt yet.
func (r applyRule) upgradeCommitted() applyRule {
	r.t.Helper()
	return r.after(beginUpgrade(nil)).through(PhaseDrain, PhaseBarrier, PhaseStop, PhaseConvert).
		after(upgraded, Command{Kind: KindAdoptPrimary, Backend: "h1", SystemID: 8, Timeline: 1})
}

// reconfigure returns the command that applies an edit of the configured backends.
func (r applyRule) reconfigure(edit func([]Spec) []Spec) Command {
	var all []Spec
	for _, b := range r.from.Backends {
		all = append(all, b.Spec())
	}
	return Command{Kind: KindConfigure, Backends: edit(all)}
}

func (r applyRule) with(edit func(*State)) applyRule {
	r.from.Backends = slices.Clone(r.from.Backends)
	edit(&r.from)
	return r
}

func (r applyRule) at(level int) applyRule { return r.with(func(s *State) { s.Format = level }) }

func (r applyRule) showing(show func(*State) any) applyRule {
	r.show = show
	return r
}

// apply gives each command a later time than the previous one.
func (r applyRule) apply(c Command) (State, error) {
	c.Expect, c.At = r.from.Epoch, testStart.Add(time.Duration(r.from.Epoch)*time.Second)
	return Apply(r.from, c)
}

// after applies commands that must succeed.
func (r applyRule) after(commands ...Command) applyRule {
	r.t.Helper()
	for _, c := range commands {
		var err error
		if r.from, err = r.apply(c); err != nil {
			r.t.Fatal(err)
		}
	}
	return r
}

// through advances the operation through the given phases.
func (r applyRule) through(phases ...Phase) applyRule {
	r.t.Helper()
	for _, phase := range phases {
		r = r.after(cmdAdvance(phase))
	}
	return r
}

// gives compares the printed result of show after the commands with want.
func (r applyRule) gives(situation string, want any, commands ...Command) {
	r.t.Helper()
	s := r.after(commands...).from
	if got := r.show(&s); fmt.Sprint(got) != fmt.Sprint(want) {
		r.t.Errorf("%s: got %v, want %v", situation, got, want)
	}
}

// refuses checks that the last of the commands fails with an error that contains want.
func (r applyRule) refuses(situation, want string, commands ...Command) {
	r.t.Helper()
	last := len(commands) - 1
	if _, err := r.after(commands[:last]...).apply(commands[last]); err == nil || !strings.Contains(err.Error(), want) {
		r.t.Errorf("%s: got %v, want an error with %q", situation, err, want)
	}
}

// records checks the kinds of the events that c adds.
func (r applyRule) records(situation string, c Command, want ...EventKind) {
	r.t.Helper()
	var got []EventKind
	for _, e := range r.after(c).from.Events[len(r.from.Events):] {
		got = append(got, e.Kind)
	}
	if !slices.Equal(got, want) {
		r.t.Errorf("%s: got the events %v, want %v", situation, got, want)
	}
}

func showPrimary(s *State) any { return s.Primary }

// showToRebuild lists the backends that are marked for a rebuild.
func showToRebuild(s *State) any {
	return names(slices.DeleteFunc(slices.Clone(s.Backends), func(b Backend) bool { return !b.Rebuild }))
}

func cmdFor(kind Kind, backend string) Command { return Command{Kind: kind, Backend: backend} }

func cmdStatus(backend string, status Status) Command {
	return Command{Kind: KindSetStatus, Backend: backend, Status: status}
}

func cmdProblem(backend string, kind ProblemKind) Command {
	return Command{Kind: KindTrouble, Backend: backend, Problem: kind}
}

func cmdAdopt(backend string, timeline uint32, history ...Fork) Command {
	return Command{Kind: KindAdoptPrimary, Backend: backend, SystemID: 7, Timeline: timeline, History: history}
}

func cmdFailover() Command { return Command{Kind: KindBegin, Operation: Failover, Backend: "h1"} }

func cmdSwitchover(target string) Command {
	return Command{Kind: KindBegin, Operation: Switchover, Backend: "h1", Target: target}
}

func cmdAdvance(phase Phase) Command { return Command{Kind: KindAdvance, Phase: phase} }

func cmdPromote(backend string) Command {
	return Command{Kind: KindAdvance, Phase: PhasePromote, Backend: backend}
}

func cmdChoose(method SyncMethod, num int, standbys ...string) Command {
	return Command{Kind: KindGuarantee, Chosen: &Chosen{Rule: SyncRule{Method: method, Standbys: max(num, 1)}, Num: num, Names: standbys}}
}
