package diagnosis

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Answer says whether a failover would work now. Its values appear in JSON and in metrics.
type Answer string

// The answers.
const (
	AnswerYes      Answer = "yes"      // writes return by themselves after the loss of the primary or of its host
	AnswerPartly   Answer = "partly"   // a server is promoted only after some failures, or the cluster is then incomplete
	AnswerNo       Answer = "no"       // writes wait for the primary or for an operator
	AnswerUnknown  Answer = "unknown"  // a check or a report is missing, or an operation is running
	AnswerExternal Answer = "external" // another tool promotes
)

// Outlook says what would happen if the primary failed now. Unauthenticated readers may see all of it.
type Outlook struct {
	Answer         Answer
	To             string // the server that would take over if all standbys had the same WAL, or ""
	MayLoseCommits bool
	Checked        time.Time // the last check of To; zero if To is empty
	Proven         time.Time // when the last recorded failover or switchover succeeded, or zero
	Text           string    // a sentence with the answer and its reason, without Checked and Proven
}

// FailoverOutlook returns what would happen if the primary failed now, as far as the checks know.
func FailoverOutlook(s Snapshot) Outlook {
	o := s.outlook()
	for _, c := range s.State.Changes {
		if c.From != c.To && (c.Kind == cluster.Failover || c.Kind == cluster.Switchover) {
			o.Proven = c.At
		}
	}
	return o
}

func (s *Snapshot) outlook() Outlook {
	unknown := func(why string) Outlook {
		return Outlook{Answer: AnswerUnknown, Text: "It is unknown whether a failover would work: " + why}
	}
	state, primary := s.State, s.State.UpPrimary()
	switch {
	case s.Patroni:
		return Outlook{Answer: AnswerExternal, Text: "Patroni performs the failovers, so pgproxy does not check them"}
	case !s.Managed:
		return Outlook{Answer: AnswerExternal, Text: "Another tool or an operator performs the failovers, so pgproxy does not check them"}
	case s.CutOff:
		return unknown("this member has no majority")
	case state.Restore != nil:
		return unknown("a restore is under way")
	case state.Operation != nil:
		return unknown(state.Operation.Kind.Indefinite() + " is in progress")
	case primary == nil:
		return unknown("no primary is up")
	case state.FailoverOff:
		return noFailover("an operator has turned it off")
	case s.NoReports:
		return unknown("the leader has not sent the members' reports")
	}
	to, why := s.successor(primary)
	if to == nil {
		return noFailover(why)
	}
	check := s.agent(to).Readiness
	if check == nil {
		return unknown(to.Name + " has not been checked yet")
	}
	o := Outlook{Answer: AnswerYes, To: to.Name, Checked: s.Reports[to.Agent].At.Add(-check.Age).Round(time.Second)}
	o.MayLoseCommits = !state.OnDisk(to.Name) && !s.Reports.HaveAllCommits(state)
	loss := "would lose no commit"
	if o.MayLoseCommits {
		loss = "could lose the last commits" + s.withoutBound()
	}
	o.Text = "A failover would work now: it would go to " + to.Name + ", and " + loss
	if limits := s.limitsOfFailover(primary, to); len(limits) > 0 {
		o.Answer = AnswerPartly
		o.Text = "A failover would work only in part: it would go to " + to.Name + ", and " + loss + ", but " + strings.Join(limits, ", and ")
	}
	return o
}

// withoutBound returns the remark that failover.max_loss cannot be applied, or "".
func (s *Snapshot) withoutBound() string {
	if state := s.State; state.Sync.Method == cluster.SyncNone && state.MaxLoss > 0 && state.Marks.Commits == nil {
		return ", without a limit until the leader has recorded the primary's commits"
	}
	return ""
}

func noFailover(why string) Outlook {
	return Outlook{Answer: AnswerNo, Text: "A failover would not work now: " + why}
}

// successor returns the server that would replace the primary, or the reason why there is none. It follows the rules
// and the order of the leader (S5), except that it cannot know which standby will have the most WAL.
func (s *Snapshot) successor(primary *cluster.Backend) (*cluster.Backend, string) {
	state := s.State
	if state.OnDisk(primary.Name) {
		return s.otherDiskHost(primary)
	}
	var running, candidates []*cluster.Backend
	for i := range state.Backends {
		b := &state.Backends[i]
		if s.Reports.RunningStandby(state, b.Name) != nil && b.Status != cluster.StatusDown && !s.lost(b.Agent) {
			if running = append(running, b); b.Preference.Promotable() {
				candidates = append(candidates, b)
			}
		}
	}
	if len(running) == 0 {
		return nil, "no standby with an agent is running"
	} else if len(candidates) == 0 {
		return nil, "every running standby has failover_priority 0"
	}
	absent := slices.DeleteFunc(slices.Clone(state.Sync.Standbys), func(name string) bool { return slices.Contains(running, state.Backend(name)) })
	unproven := state.Sync.Method != cluster.SyncNone && len(absent) >= min(state.Sync.Num, len(state.Sync.Standbys))
	if unproven || state.Guarantee.AtStake(primary.Name) != "" {
		return nil, "it would wait for an operator, because no running standby is known to have every commit"
	}
	var most cluster.LSN
	for _, b := range running {
		most = max(most, state.MostWAL(b.Name, s.agent(b)))
	}
	if state.BeyondMaxLoss(candidates[0].Name, most) != nil {
		return nil, "it would wait for the primary or an operator, because every standby may lack more commits than failover.max_loss allows"
	}
	below := func(worse bool) int {
		if worse {
			return 1
		}
		return 0
	}
	rank := func(b *cluster.Backend) []int {
		l := s.agent(b)
		return []int{
			below(l.Storage != ""), s.Reports.Drawbacks(state, b.Name), below(l.Streamed == 0), below(l.Delayed),
			below(!state.SameSite(b.Name, primary.Name)), -int(b.Preference.Priority()),
		}
	}
	return s.unlessDefective(slices.MinFunc(candidates, func(a, b *cluster.Backend) int { return slices.Compare(rank(a), rank(b)) }))
}

// otherDiskHost is successor for a primary on a DRBD disk. A streaming standby takes over only at an operator's command.
func (s *Snapshot) otherDiskHost(primary *cluster.Backend) (*cluster.Backend, string) {
	other := s.State.Backend(s.State.Disk.Other(primary.Name))
	switch {
	case other == nil || s.agent(other) == nil || s.lost(other.Agent):
		return nil, "the other host of the DRBD disk does not report"
	case other.Status == cluster.StatusDetached:
		return nil, other.Name + " is detached"
	case s.State.Disk.MayHold(other.Name) != "":
		return nil, "the DRBD disk of " + other.Name + " lacks recent commits"
	case s.Reports.Lacks(s.State, other.Name, cluster.CanStart, ""):
		return nil, other.Name + " could not start the server"
	}
	return s.unlessDefective(other)
}

// unlessDefective returns b, or the reason why it would not work as the primary.
func (s *Snapshot) unlessDefective(b *cluster.Backend) (*cluster.Backend, string) {
	refusesMembers := slices.ContainsFunc(s.State.Problems, cluster.Problem{Kind: cluster.ProblemLoginRefused, Backend: b.Name}.Same)
	switch {
	case s.agent(b).Storage != "":
		return nil, b.Name + " cannot write its files"
	case refusesMembers || s.Reports.Lacks(s.State, b.Name, cluster.CanLead, ""):
		return nil, b.Name + " is not ready to become the primary"
	}
	return b, ""
}

// limitsOfFailover returns what would not work after a failover from primary to the given server.
func (s *Snapshot) limitsOfFailover(primary, to *cluster.Backend) (limits []string) {
	stranded := s.Reports.CannotFollow(s.State, to.Name)
	if !s.State.OnDisk(primary.Name) && !slices.Contains(stranded, primary.Name) && s.Reports.Lacks(s.State, primary.Name, cluster.CanStart, "") {
		stranded = append(stranded, primary.Name)
	}
	var followers []cluster.Backend
	for _, b := range s.State.Backends {
		if s.State.UpStandby(b.Name) != nil && !b.Rebuild && !slices.Contains(stranded, b.Name) {
			followers = append(followers, b)
		}
	}
	if len(stranded) > 0 {
		limits = append(limits, strings.Join(stranded, " and ")+" could not rejoin")
	}
	if s.strictWouldWait(to.Name, followers) {
		limits = append(limits, "commits would then wait for a standby")
	} else if !s.outlivesHost(primary.Agent) {
		limits = append(limits, "the loss of the whole host "+cmp.Or(primary.Agent, primary.Name)+" would need an operator")
	}
	return limits
}

// strictWouldWait is like commitsWouldWait, but covers only the synchronous standbys that pgproxy chooses. The agents
// check an operator's own list, which differs between the servers.
func (s *Snapshot) strictWouldWait(primary string, standbys []cluster.Backend) bool {
	return s.State.Guarantee != nil && s.commitsWouldWait(primary, standbys)
}

// outlivesHost reports whether the other members could decide on a failover without the named one.
func (s *Snapshot) outlivesHost(member string) bool {
	survives := func(m Member) bool { return !m.Lost && m.Name != member }
	couldBeElected := func(candidate Member) bool {
		return candidate.Votes && survives(candidate) && s.majority(func(m Member) bool { return survives(m) && !s.cannotDial(candidate.Name, m.Name) })
	}
	if slices.ContainsFunc(s.Members, couldBeElected) {
		return true
	}
	fenceFails := s.FenceError != "" || slices.ContainsFunc(s.reporting(), func(m string) bool { return m != member && s.Reports[m].TwoHostsFault != "" })
	return len(s.Members) == 2 && !slices.Contains(s.Indispensable, member) && !fenceFails
}

// cannotDial reports whether one member can open no new connection to another.
func (s *Snapshot) cannotDial(from, to string) bool {
	b := s.Reports[from].BlockageToMember(to)
	return b.Of != cluster.LargePackets && b.Lasted(s.State.Timers().Tolerating(networkProblemAfter))
}

func (s *Snapshot) lost(member string) bool {
	return slices.ContainsFunc(s.Members, func(m Member) bool { return m.Name == member && m.Lost })
}
