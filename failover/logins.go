package failover

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// loginEvery is how often one member tests a new login to each backend. All other probes reuse open
// connections. Only a login proves that the server can start new processes, but it also costs the server a
// process.
const loginEvery = 10 * time.Second

// loginTurn records which member last tested a login to a backend, and when.
type loginTurn struct {
	member string
	at     time.Time
}

// next returns the member that should test a login to b now. It returns false if no login is due. If a login
// gets no response or the server is stopping, the next member tries after one health interval. Only a login shows a
// member that a smart shutdown waits for its connections.
func (l loginTurn) next(in *Input, b *cluster.Backend) (loginTurn, bool) {
	if !b.Active() {
		return l, false
	}
	age := in.Now.Sub(l.at)
	local := in.Reports[b.Agent].Local
	stopping := local != nil && local.Postmaster == cluster.PostmasterStopping
	// A login on the server's own host says nothing about the network.
	wasLocal := l.member == b.Agent && len(in.Voters) > 2
	suspect := stopping || wasLocal || in.loginFailed(l.member, b.Name) || in.newBlockage()
	retryDue := age >= in.Interval && suspect
	if age < loginEvery && !retryDue {
		return l, false
	}
	reachable := slices.DeleteFunc(slices.Sorted(slices.Values(in.Voters)), func(m string) bool {
		_, reports := in.Reports[m]
		return !reports || !in.present(m)
	})
	if len(reachable) == 0 {
		return l, false
	}
	i, found := slices.BinarySearch(reachable, l.member)
	if found {
		i++
	}
	return loginTurn{member: reachable[i%len(reachable)], at: in.Now}, true
}

// loginFailed reports whether a member's login to the backend has not received a response, or got SQLSTATE 57P03.
func (in *Input) loginFailed(member, backend string) bool {
	for _, s := range in.Reports[member].Probes {
		if s.Backend == backend {
			unanswered := s.Evidence.NoLogin > 0
			return unanswered || s.StartsOrStops
		}
	}
	return false
}

// newBlockage reports whether a member has just found a blockage of new connections. All members should then test their
// logins, so that the leader learns which hosts it affects.
func (in *Input) newBlockage() bool {
	isNew := func(b cluster.Blockage) bool {
		return b.Of != cluster.LargePackets && b.Within(in.timers().BlockageJudged())
	}
	for member, r := range in.Reports {
		toMember := slices.ContainsFunc(r.MemberLinks, func(l cluster.MemberLink) bool { return isNew(l.Blockage) })
		toServer := slices.ContainsFunc(r.Probes, func(s cluster.ProbeResult) bool { return isNew(s.Evidence.Blockage) })
		if in.present(member) && (toMember || toServer) {
			return true
		}
	}
	return false
}
