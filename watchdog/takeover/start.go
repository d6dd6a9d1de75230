package takeover

import (
	"maps"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// SiteWait is how long a starting member waits for a silent site. An operator is expected to take over there
// if this site is lost, and power often returns long before the link does.
const SiteWait = 24 * time.Hour

// longestRestart is how long a restart of pgproxy can leave a witness without a lease. After a longer stop, an operator
// may have taken over.
const longestRestart = time.Minute

// Answer is another member's response to a starting member.
type Answer struct {
	Relation Relation
	Voting   bool // the other member has finished its own start
	// IdleWitness is true if the other member is a witness without a lease.
	IdleWitness bool
	Idle        time.Duration // see Identity.Idle
}

// Start is the knowledge of a member that does not vote yet (S11).
type Start struct {
	Member     string
	Candidates []string // the other members that could have taken over
	Voters     []string
	Answers    map[string]Answer // by member name
	State      *cluster.State    // result of the member's Raft log
	Booted     bool              // the member has not voted since its host booted
	Wait       time.Duration     // failover.start_wait
}

// MayVote reports whether the member may begin to vote after it has asked the others for the given time. A voting
// member of the same cluster ends the wait early: it has either been running all along, which rules out a takeover,
// or has already waited. With sites, that does not hold for a witness without a lease, which may have outlasted the
// servers of its site behind a broken link, unless this member has merely restarted.
func (s Start) MayVote(waited time.Duration) bool {
	vouched := false
	for _, a := range s.Answers {
		if a.Relation == Superseded {
			return false
		}
		outlasted := a.IdleWitness && s.State.HasSites() && (s.Booted || a.Idle > longestRestart)
		vouched = vouched || a.Relation == Same && a.Voting && !outlasted
	}
	return vouched || waited >= s.Limit() || len(s.Unanswered()) == 0
}

// Limit returns the time after which the member votes without the missing responses.
func (s Start) Limit() time.Duration {
	if s.SilentSite() != "" {
		return max(s.Wait, SiteWait)
	}
	return s.Wait
}

// SilentSite returns a site that the member has to wait for, or "". That is the case if the loss of the member's own
// site can require a takeover, because there is only one other site or its own has a majority alone. One response from
// outside shows that the link works, so a missing host delays the start no more than without sites. The members that a
// takeover has left behind are awaited only after a boot, so that the only remaining member can be restarted.
func (s Start) SilentSite() string {
	own, here := s.State.MemberSite(s.Member), 0
	for _, site := range s.State.Sites {
		if site == own {
			here++
		}
	}
	outside := func(member string) bool { return s.State.MemberSite(member) != "" && s.State.MemberSite(member) != own }
	i := slices.IndexFunc(s.Candidates, func(m string) bool {
		return outside(m) && (s.Booted || !s.State.LeftBehind(m) || slices.Contains(s.Voters, m))
	})
	if own == "" || i < 0 || len(s.State.SiteNames()) > 2 && 2*here <= len(s.State.Sites) ||
		slices.ContainsFunc(slices.Collect(maps.Keys(s.Answers)), outside) {
		return ""
	}
	return s.State.MemberSite(s.Candidates[i])
}

// Unanswered returns the candidates that have not responded.
func (s Start) Unanswered() []string {
	return slices.DeleteFunc(slices.Clone(s.Candidates), func(name string) bool {
		_, ok := s.Answers[name]
		return ok
	})
}
