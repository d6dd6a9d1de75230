package simulation

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

const heartbeatEvery = 60 * time.Millisecond

// entry is a Raft log entry. Entries are immutable and shared by the logs of all members, so they can be
// compared by pointer.
type entry struct {
	number uint64
	term   uint64
	cmd    *cluster.Command
	voters []string // the voters as of this entry; set in every entry
	change bool     // true if this entry changes the voters
}

// disk is a member's persistent Raft state. It includes the member's ID, which changes if the disk is wiped.
type disk struct {
	id    string // has the form name#incarnation
	term  uint64
	voted string
	log   []*entry
	// snapshot is the number of entries already applied in the state that a restarted process loads.
	snapshot int
}

// raft is a member's Raft state. The model follows the Raft thesis, except that the leader always sends its
// whole log.
type raft struct {
	disk
	leader    string // ID of the leader, or "" if unknown
	heard     time.Time
	patience  time.Duration
	commit    int
	applied   int
	applying  bool
	votes     map[string]bool
	preVotes  map[string]bool
	match     map[string]int
	answered  map[string]time.Time // when each follower last responded, on the leader's clock
	elected   time.Time
	written   time.Time                              // when the disk will have finished writing the Raft log
	proposals map[uint64]func(*cluster.State, error) // completion callbacks, by entry number
}

func name(id string) string { n, _, _ := strings.Cut(id, "#"); return n }

func (d *disk) voters() []string {
	if len(d.log) == 0 {
		return nil
	}
	return d.log[len(d.log)-1].voters
}

func (d *disk) lastTerm() uint64 {
	if len(d.log) == 0 {
		return 0
	}
	return d.log[len(d.log)-1].term
}

func (m *member) leads() bool { return m.raft.leader == m.raft.id }

// bootstrap gives all members the first Raft log entry and starts them.
func (s *sim) bootstrap() {
	var ids []string
	for _, m := range s.members {
		ids = append(ids, m.raft.id)
	}
	first := &entry{number: 0, voters: ids, change: true}
	s.commitTo([]*entry{first})
	for _, m := range s.members {
		m.raft.log = []*entry{first}
		m.start()
	}
}

// send sends a message to the member with the given Raft ID. The message is dropped if that member has a new
// ID because its disk was wiped.
func (m *member) send(id string, f func(to *member)) {
	for _, to := range m.sim.members {
		if to.name != name(id) {
			continue
		}
		m.sim.send(m.host, to.host, func() {
			to.guard(func() {
				if to.raft.id == id {
					f(to)
				}
			})()
		})
	}
}

// startRaft resets the volatile Raft state and starts the periodic Raft tick.
func (m *member) startRaft() {
	r := &m.raft
	m.raft = raft{disk: r.disk, heard: m.clock(), commit: r.snapshot, applied: r.snapshot}
	m.drawPatience()
	m.every(heartbeatEvery, m.tickRaft)
}

func (m *member) drawPatience() {
	m.raft.patience = m.sim.timers.Heartbeat() + m.sim.between(0, m.sim.timers.Heartbeat())
}

func (m *member) tickRaft() {
	r := &m.raft
	now := m.clock()
	if m.leads() {
		if !m.isMajority(func(id string) bool { return id == r.id || now.Sub(r.answered[id]) < m.sim.shape.belief+heartbeatEvery }) {
			m.sim.trace("%s: leads no more, term %d", m.name, r.term)
			m.follow(r.term, "")
			return
		}
		m.replicate()
		return
	}
	if slices.Contains(r.voters(), r.id) && now.Sub(r.heard) > r.patience {
		m.campaign()
	} else if !slices.Contains(r.voters(), r.id) {
		m.askToJoin()
	}
}

func (m *member) isMajority(of func(id string) bool) bool {
	n := 0
	for _, id := range m.raft.voters() {
		if of(id) {
			n++
		}
	}
	return n > len(m.raft.voters())/2
}

// follow makes the member a follower of leader in the given term. It ends any leadership or candidacy of this
// member.
func (m *member) follow(term uint64, leader string) {
	r := &m.raft
	if term > r.term {
		r.term, r.voted = term, ""
	}
	if m.leads() {
		m.endLeadership()
	}
	r.leader = leader
	r.votes, r.preVotes = nil, nil
}

// campaign starts a pre-vote, which asks the voters whether they would elect this member.
func (m *member) campaign() {
	r := &m.raft
	m.follow(r.term, "")
	m.drawPatience()
	r.heard = m.clock()
	r.preVotes = map[string]bool{r.id: true}
	m.askVotes(r.term+1, true)
	m.counted(r.term+1, true)
}

func (m *member) elect() {
	r := &m.raft
	r.term++
	r.voted, r.preVotes = r.id, nil
	r.votes = map[string]bool{r.id: true}
	m.askVotes(r.term, false)
	m.counted(r.term, false)
}

func (m *member) askVotes(term uint64, pre bool) {
	r := &m.raft
	id, last, size := r.id, r.lastTerm(), len(r.log)
	for _, voter := range r.voters() {
		if voter == id {
			continue
		}
		m.send(voter, func(to *member) {
			switch newest := to.raft.term; {
			case to.vote(id, term, last, size, pre):
				to.send(id, func(m *member) {
					votes := m.raft.votes
					if pre {
						votes = m.raft.preVotes
					}
					if votes != nil {
						votes[voter] = true
						m.counted(term, pre)
					}
				})
			case newest > term: // the candidate learns the term from the refusal
				to.send(id, func(m *member) {
					if newest > m.raft.term {
						m.follow(newest, "")
					}
				})
			}
		})
	}
}

// vote reports whether this member grants its vote to a candidate. It refuses if it is the leader or has
// recently received a message from one.
func (m *member) vote(candidate string, term, last uint64, size int, pre bool) bool {
	r := &m.raft
	if m.leads() || r.leader != "" && m.clock().Sub(r.heard) < m.sim.timers.Heartbeat() {
		return false
	}
	if last < r.lastTerm() || last == r.lastTerm() && size < len(r.log) || term < r.term {
		return false
	}
	if pre {
		return true
	}
	if term > r.term {
		m.follow(term, "")
	}
	if r.voted != "" && r.voted != candidate {
		return false
	}
	r.voted, r.heard = candidate, m.clock()
	return true
}

func (m *member) counted(term uint64, pre bool) {
	r := &m.raft
	switch {
	case pre && term == r.term+1 && m.isMajority(func(id string) bool { return r.preVotes[id] }):
		m.elect()
	case !pre && term == r.term && !m.leads() && m.isMajority(func(id string) bool { return r.votes[id] }):
		m.lead()
	}
}

// lead makes the member the leader and proposes an empty entry of the new term. When that entry is committed,
// all earlier entries are known to be committed too.
func (m *member) lead() {
	r := &m.raft
	r.leader, r.votes, r.elected = r.id, nil, m.clock()
	r.match, r.answered = map[string]int{}, map[string]time.Time{}
	for _, id := range r.voters() {
		r.answered[id] = m.clock()
	}
	r.proposals = map[uint64]func(*cluster.State, error){}
	m.sim.trace("%s: elected, term %d", m.name, r.term)
	m.sim.truth.count["leaders"]++
	term := r.term
	if m.sim.mutant == grantBeforeBarrier {
		m.beginLeadership(term)
	}
	m.propose(nil, nil, func(*cluster.State, error) {
		m.in(0, func() { // runs after the member's state includes this entry and all earlier ones
			if m.leads() && r.term == term && m.lease.grantor == nil {
				m.beginLeadership(term)
			}
		})
	})
}

// propose appends an entry to the Raft log, and calls done when this member has applied it. If the entry is
// not committed in time, the process exits, because its disk may be hung.
func (m *member) propose(c *cluster.Command, voters []string, done func(*cluster.State, error)) {
	r := &m.raft
	m.sim.entries++
	e := &entry{number: m.sim.entries, term: r.term, cmd: c, voters: r.voters()}
	if voters != nil {
		e.voters, e.change = voters, true
	}
	r.log = append(slices.Clip(r.log), e)
	r.proposals[e.number] = done
	term := r.term
	m.in(m.sim.timers.LeaderWrite(), func() {
		if m.leads() && r.term == term && r.proposals[e.number] != nil {
			m.sim.trace("%s: entry %d is not committed in time", m.name, e.number)
			m.crash()
			m.sim.after(m.sim.between(100*time.Millisecond, time.Second), m.restart)
		}
	})
	m.replicate()
}

// replicate sends the Raft log to all voters. The message also serves as a heartbeat.
func (m *member) replicate() {
	r := &m.raft
	id, term, log, commit := r.id, r.term, slices.Clip(r.log), r.commit
	r.match[id] = len(log)
	m.advanceCommit()
	for _, voter := range r.voters() {
		if voter == id {
			continue
		}
		m.send(voter, func(to *member) {
			now, r := to.clock(), &to.raft
			if n := len(log); n > len(r.log) || r.log[n-1] != log[n-1] {
				r.written = later(r.written, now).Add(to.sim.between(0, to.sim.shape.disk) + to.sim.harmless.flushOn(to.host))
			}
			newest, ok := to.appendEntries(id, term, log, commit)
			answer := func(size int) func() {
				return func() { to.send(id, func(m *member) { m.appended(voter, term, newest, ok, size) }) }
			}
			wait := max(r.written.Sub(now), 0)
			if wait > heartbeatEvery {
				answer(0)() // the heartbeat response does not wait for the disk
			}
			to.in(wait, answer(len(log)))
		})
	}
}

func (m *member) appendEntries(leader string, term uint64, log []*entry, commit int) (newest uint64, ok bool) {
	r := &m.raft
	if term < r.term {
		return r.term, false
	}
	if term > r.term || r.leader != leader {
		m.follow(term, leader)
		m.nudge()
	}
	r.heard = m.clock()
	if n := len(log); n > len(r.log) || r.log[n-1] != log[n-1] {
		r.log = log
	}
	m.committed(min(commit, len(log)))
	return r.term, true
}

func (m *member) appended(voter string, term, newest uint64, ok bool, size int) {
	r := &m.raft
	if newest > r.term {
		m.follow(newest, "")
	}
	if !ok || !m.leads() || r.term != term {
		return
	}
	r.answered[voter] = m.clock()
	r.match[voter] = max(r.match[voter], size)
	m.advanceCommit()
}

// advanceCommit commits up to the newest entry of the current term that a majority has stored (Raft thesis,
// section 3.6.2).
func (m *member) advanceCommit() {
	r := &m.raft
	for n := len(r.log); n > r.commit && r.log[n-1].term == r.term; n-- {
		if m.isMajority(func(id string) bool { return r.match[id] >= n }) {
			m.sim.commitTo(r.log[:n])
			m.committed(n)
			return
		}
	}
}

// committed raises the commit index to n and applies the new entries after a random delay.
func (m *member) committed(n int) {
	r := &m.raft
	r.commit = max(r.commit, n)
	if r.applied >= r.commit || r.applying {
		return
	}
	r.applying = true
	late := m.sim.between(0, 2*time.Millisecond)
	if m.sim.now < m.sim.healed && m.sim.chance(m.sim.shape.lagging) {
		late = m.sim.between(0, 1500*time.Millisecond)
	}
	m.in(late, func() {
		r.applying = false
		for r.applied < r.commit {
			r.applied++
			if done := r.proposals[r.log[r.applied-1].number]; done != nil {
				delete(r.proposals, r.log[r.applied-1].number)
				prev := m.sim.states[r.applied-1]
				if _, err := m.sim.outcome(prev, r.log[r.applied-1]); err != nil {
					done(prev, err)
				} else {
					done(m.sim.states[r.applied], nil)
				}
			}
		}
		m.applied(m.sim.states[r.applied])
	})
}

// outcome returns the cluster state that results from applying e to prev.
func (s *sim) outcome(prev *cluster.State, e *entry) (*cluster.State, error) {
	if e.cmd == nil {
		return prev, nil
	}
	next, err := s.mutant.apply(prev, *e.cmd)
	if err != nil || next.Epoch == prev.Epoch && next.Marks.Equal(prev.Marks) {
		return prev, err
	}
	return &next, nil
}

// commitTo records the entries of log as committed and checks each new one. It reports a violation if a
// different entry was already committed at the same index.
func (s *sim) commitTo(log []*entry) {
	for i, e := range log {
		if i < len(s.committed) {
			if s.committed[i] != e {
				s.fail("raft: two entries %d are committed", i)
				return
			}
			continue
		}
		prev := s.latest()
		next, err := s.outcome(prev, e)
		s.committed, s.states, s.changedAt = append(s.committed, e), append(s.states, next), append(s.changedAt, s.now)
		switch {
		case err != nil:
			s.trace("refused: %v", err)
		case e.cmd != nil && next.Epoch != prev.Epoch:
			s.trace("epoch %d: %s", next.Epoch, e.cmd)
			s.assertChange(prev, next, e.cmd)
			if e.cmd.Kind == cluster.KindHold {
				s.assertHeld(prev, e.cmd, e.term < log[len(log)-1].term)
			}
		case e.change:
			s.trace("voters %v", e.voters)
		}
	}
}

// askToJoin asks all other members to add this member, whose disk is empty, as a voter.
func (m *member) askToJoin() {
	id := m.raft.id
	for _, to := range m.sim.members {
		if to != m {
			m.sim.send(m.host, to.host, func() { to.guard(func() { to.admit(id) })() })
		}
	}
}

// admit handles a join request from a member that lost its disk. One call removes the member's old ID from
// the voters, and a later call adds the new ID.
func (m *member) admit(id string) {
	r := &m.raft
	if !m.leads() || m.lease.grantor == nil || slices.ContainsFunc(r.voters(), func(v string) bool { return name(v) == name(id) && v >= id }) {
		return // not ready to lead, or this ID or a newer one is already a voter
	}
	for i := len(r.log); i > r.commit; i-- {
		if r.log[i-1].change {
			return
		}
	}
	voters := slices.Clone(r.voters())
	if i := slices.IndexFunc(voters, func(v string) bool { return name(v) == name(id) }); i >= 0 {
		voters = slices.Delete(voters, i, i+1)
	} else {
		voters = append(voters, id)
	}
	m.propose(nil, voters, func(*cluster.State, error) {})
}

// newID returns the Raft ID of a member whose disk has been wiped incarnation times.
func newID(m string, incarnation int) string { return fmt.Sprintf("%s#%02d", m, incarnation) }
