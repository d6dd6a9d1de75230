package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// A replication connection claims to be a backend by its slot or its application_name. Neither proves anything: a copy of a
// standby's data directory has both. So the primary's agent asks the backend itself whether it has the WAL that the connection
// has confirmed.

const (
	// askAgain is the pause between two attempts to ask a backend that does not answer.
	verifyRetryInterval = time.Second
	// unverifiedWait is how long a connection may confirm commits while its backend does not answer.
	verifyTimeout = 5 * time.Second
	// impostorShown is how long an impostor is still reported after it was last seen, so that the leader hears of it.
	impostorReportTime = 10 * time.Second
)

// Identity says whether a WAL sender serves the backend whose slot or name it has.
type Identity uint8

// The identities.
const (
	IdentityVerified Identity = iota // the backend has what the connection has confirmed, or the connection claims no backend
	IdentityPending                  // the backend has not answered yet
	IdentityDoubted                  // the connection confirms commits, and the backend has not answered for too long
	IdentityRefuted                  // the connection is not the backend's
)

func (s *Sender) impostor() bool {
	return s.Identity == IdentityDoubted || s.Identity == IdentityRefuted
}

// claimed returns the backend that a sender appears to serve, or "". A name matters only if commits may wait for it.
func (w *impostorWatch) claimedBackend(v *GuaranteeView, s *Sender) string {
	if s.Name == backupApplicationName { // a copy for a backend uses the slot of that backend
		return ""
	}
	byName, byKeptName, ambiguous := "", "", false
	for i := range v.State.Backends {
		b := &v.State.Backends[i]
		kept, seen := w.names[b.Name]
		connected := slices.ContainsFunc(v.Senders, func(o Sender) bool { return o.Slot == slotName(b.Name) })
		switch {
		case b.Name == v.Backend || v.State.Shares(v.Backend, b.Name):
		case b.Agent != "" && s.Slot == slotName(b.Name):
			return b.Name
		case s.Priority == 0:
		case b.Agent != "" && (strings.EqualFold(s.Name, b.Name) || v.hasAcceptedName(s, b.Name)):
			byName = b.Name
		case seen && strings.EqualFold(s.Name, kept) && (byKeptName == "" || !connected):
			byKeptName = b.Name
		case !seen && b.Status != cluster.StatusDown: // standbys may share a name, and this one may not have its slot yet
			ambiguous = true
		}
	}
	if ambiguous {
		return byName
	}
	return cmp.Or(byName, byKeptName)
}

// standbyAnswer is what is known about a backend after its sender was seen.
type standbyStatus struct {
	err      error       // why the backend could not be asked; then only has and streamed are set, from older observations
	receiver bool        // it has a WAL receiver
	walEnd   cluster.LSN // the end of its WAL
	streamed cluster.LSN // the end of the WAL that it has received by streaming
}

// claim is the state of the verification of one WAL sender.
type claim struct {
	backend  string
	identity Identity
	walEnd   cluster.LSN // of the primary when the sender was first seen
	// stale is the sender's flush position if it was connected before the agent began to look. The host of such a sender may be
	// lost, so it is doubted only when it confirms more.
	initialFlush cluster.LSN
	// proven is set when the backend has received WAL beyond walEnd. Only one connection can use a slot, so this one is the
	// backend's for as long as it lasts.
	proven           bool
	verified         cluster.LSN // the flush position up to which the backend had the WAL
	missingWAL       bool        // the last answer did not show the WAL that the sender has confirmed
	contradictions   int         // answers in a row that speak against the sender; a single one may be from a standby that just disconnects
	unreachableSince time.Time   // since when the backend has not answered
	queriedAt        time.Time
}

// due reports whether the backend has to be asked about the sender.
func (c claim) due(s *Sender, now time.Time) bool {
	switch {
	case c.proven, c.identity == IdentityVerified && s.Flush <= c.verified:
		return false
	case c.unreachableSince.IsZero(), c.contradictions == 1:
		return true
	}
	return now.Sub(c.queriedAt) >= verifyRetryInterval
}

// next returns the claim after an answer.
func (c claim) next(s *Sender, answer standbyStatus, now time.Time) claim {
	c.queriedAt = now
	exclusive := s.Slot == slotName(c.backend)
	c.missingWAL = answer.walEnd < s.Flush && s.Flush > c.initialFlush
	switch refused := errors.Is(answer.err, syscall.ECONNREFUSED); {
	case answer.err == nil && (!answer.receiver || answer.walEnd < s.Flush):
		c.unreachableSince = time.Time{}
		if c.contradictions++; c.contradictions > 1 {
			c.identity = IdentityRefuted
		} else if c.identity == IdentityVerified {
			c.identity = IdentityPending
		}
	case answer.walEnd >= s.Flush || answer.streamed > c.walEnd && exclusive:
		c.identity, c.verified, c.proven = IdentityVerified, s.Flush, answer.streamed > c.walEnd && exclusive
		c.missingWAL, c.contradictions, c.unreachableSince = false, 0, time.Time{}
	default:
		if c.unreachableSince.IsZero() {
			c.unreachableSince = now
		}
		if refused {
			c.contradictions++
		}
		if c.identity == IdentityVerified {
			c.identity = IdentityPending
		}
		overdue := refused && c.contradictions > 1 || now.Sub(c.unreachableSince) >= verifyTimeout
		if c.identity == IdentityPending && overdue && s.Counts && s.Streams && c.missingWAL {
			c.identity = IdentityDoubted
		}
	}
	return c
}

// impostorWatch is what the agent remembers about the identity of the WAL senders.
type impostorWatch struct {
	claims        map[int]claim // by process ID; nil before the first look
	found         map[string]foundImpostor
	names         map[string]string      // the application_name with which each backend has last used its slot
	verifiedFlush map[string]cluster.LSN // the last verified flush position of each backend
}

// foundImpostor is the last impostor of one backend.
type foundImpostor struct {
	cluster.Impostor
	pid        int // of its WAL sender
	address    string
	seen       time.Time   // as more than Pending
	confirming bool        // commits waited for it at the last look
	upTo       cluster.LSN // it has confirmed no more than this
}

// verify sets the Identity of each sender in v. flushed is the end of the primary's flushed WAL.
func (w *impostorWatch) verify(v *GuaranteeView, flushed cluster.LSN, now time.Time, ask func(backend string) standbyStatus) {
	claims := make([]claim, len(v.Senders))
	var asking sync.WaitGroup
	for i := range v.Senders {
		s := &v.Senders[i]
		c := w.claimOf(v, s, flushed)
		claims[i] = c
		switch slot := slotName(c.backend); {
		case c.backend == "" || s.Flush == 0: // it has confirmed nothing yet
		case s.Slot != slot && slices.ContainsFunc(v.Senders, func(o Sender) bool { return o.Slot == slot }):
			claims[i] = c.next(s, standbyStatus{}, now) // a standby has only one connection
		case c.due(s, now):
			asking.Go(func() {
				answer := ask(c.backend)
				if answer.err != nil {
					answer.walEnd = max(answer.walEnd, w.verifiedFlush[c.backend])
				}
				claims[i] = c.next(s, answer, now)
			})
		}
	}
	asking.Wait()
	if w.names == nil {
		w.names, w.verifiedFlush = make(map[string]string), make(map[string]cluster.LSN)
	}
	w.claims = make(map[int]claim, len(claims))
	for i, c := range claims {
		s := &v.Senders[i]
		if w.claims[s.PID] = c; c.backend == "" {
			continue
		}
		if s.Identity = c.identity; c.identity == IdentityVerified && s.Slot == slotName(c.backend) {
			w.names[c.backend], w.verifiedFlush[c.backend] = s.Name, s.Flush
		}
	}
	w.updateFound(v, flushed, now)
}

// claimOf returns what is known about a sender, or begins its verification.
func (w *impostorWatch) claimOf(v *GuaranteeView, s *Sender, flushed cluster.LSN) claim {
	backend := w.claimedBackend(v, s)
	if c, known := w.claims[s.PID]; known && c.backend == backend {
		return c
	}
	c := claim{backend: backend, identity: IdentityPending, walEnd: flushed}
	if w.claims == nil {
		c.initialFlush = s.Flush
	}
	if f := w.found[backend]; f.Certain && f.Name == s.Name && f.address == s.Address {
		c.contradictions = 1 // an impostor that reconnects at once would never leave the slot to the standby
	}
	return c
}

// remember keeps each impostor until enough real standbys have the commits that it has confirmed. A connection that has confirmed
// commits and ends before it is verified counts as one.
func (w *impostorWatch) updateFound(v *GuaranteeView, flushed cluster.LSN, now time.Time) {
	found := make(map[string]foundImpostor)
	for backend, f := range w.found {
		if c, there := w.claims[f.pid]; f.Pending && there && !c.missingWAL {
			continue
		}
		if f.confirming {
			f.upTo, f.confirming = flushed, false
		}
		_, there := w.claims[f.pid]
		f.Pending = f.Pending && there
		found[backend] = f
	}
	for i := range v.Senders {
		s := &v.Senders[i]
		c := w.claims[s.PID]
		f := found[c.backend]
		confirming := s.Counts || s.Priority > 0 && s.Identity == IdentityRefuted
		pending := !s.impostor() && c.missingWAL && s.Counts && s.Streams && (!f.Confirmed || f.Pending)
		if !s.impostor() && !pending {
			continue
		}
		if !f.confirming {
			f.Backend, f.Name, f.Certain, f.Pending = c.backend, s.Name, s.Identity == IdentityRefuted, pending
			f.pid, f.address = s.PID, s.Address
		}
		if !pending {
			f.seen = now
		}
		if confirming {
			f.Confirmed, f.confirming, f.upTo = true, true, flushed
		}
		found[c.backend] = f
	}
	for backend, f := range found {
		f.Confirmed = f.confirming || f.Confirmed && !v.replicated(f.upTo)
		if found[backend] = f; !f.Confirmed && now.Sub(f.seen) >= impostorReportTime {
			delete(found, backend)
		}
	}
	w.found = found
}

// replicated reports whether the standbys that commits wait for have the WAL up to a position, or nothing is promised any more.
func (v GuaranteeView) replicated(to cluster.LSN) bool {
	if v.Setting == "" && v.State.Guarantee == nil {
		return true
	}
	names, _ := cluster.ParseSyncNames(v.Setting) // PostgreSQL has accepted it
	return v.confirmedBy(to) >= max(1, names.Num)
}

// text describes the impostor for an operator.
func (f foundImpostor) text() string {
	text := fmt.Sprintf("a replication client at %s streams with the slot or the name of %s, but is not that server; stop it, or change its primary_conninfo and primary_slot_name", f.address, f.Backend)
	if !f.Certain {
		text = fmt.Sprintf("a replication client at %s has streamed in the name of %s, and %[2]s cannot be asked whether that was its connection; stop the client, or make %[2]s reachable", f.address, f.Backend)
	}
	if f.Confirmed {
		text += ". It may have confirmed commits, so no failover takes place until it confirms no more and a real standby has them"
	}
	return text
}

// watchImpostors verifies the senders of a primary, reports the impostors, and ends those that hold the slot of a standby.
func (a *Agent) watchImpostors(ctx context.Context, w *impostorWatch, v *GuaranteeView, flushed cluster.LSN) error {
	w.verify(v, flushed, time.Now(), func(backend string) standbyStatus { return a.standbyStatus(ctx, v.State, backend) })
	a.reportImpostors(w)
	for i := range v.Senders {
		s := &v.Senders[i]
		if s.Identity != IdentityRefuted || isExternalSlot(s.Slot) {
			continue
		}
		a.log.Warn("end a replication connection that uses the slot of a standby and is not that standby", "slot", s.Slot, "client", s.Address)
		end := fmt.Sprintf("SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE active_pid = %d", s.PID)
		if _, err := queryRows(ctx, &a.localConn, end); err != nil {
			return fmt.Errorf("end the connection that uses slot %s: %w", s.Slot, err)
		}
	}
	return nil
}

// reportImpostors makes the impostors part of the agent's report.
func (a *Agent) reportImpostors(w *impostorWatch) {
	var now []foundImpostor
	for _, backend := range slices.Sorted(maps.Keys(w.found)) {
		now = append(now, w.found[backend])
	}
	before := a.impostors.Swap(&now)
	if before == nil || !slices.EqualFunc(*before, now, func(x, y foundImpostor) bool { return x.Impostor == y.Impostor }) {
		a.deps.Nudge()
	}
}

// addImpostors adds the impostors to a report.
func (a *Agent) addImpostors(l *cluster.Local) {
	found := a.impostors.Load()
	if found == nil || len(*found) == 0 {
		return
	}
	var texts []string
	for _, f := range *found {
		if l.Impostors = append(l.Impostors, f.Impostor); !f.Pending {
			texts = append(texts, f.text())
		}
	}
	if len(texts) > 0 {
		l.Problems = append(slices.Clip(l.Problems), cluster.LocalProblem{Kind: cluster.ProblemImpostor.String(), Detail: strings.Join(texts, "; ")})
	}
}

// askStandby asks a backend how much WAL it has. If the backend does not answer, this member's last probe of it and the last
// report of its own agent give a lower bound.
func (a *Agent) standbyStatus(ctx context.Context, state *cluster.State, backend string) standbyStatus {
	answer := a.queryStandby(ctx, state.Backend(backend))
	if answer.err == nil {
		return answer
	}
	if o := a.deps.Observations()[backend]; o.Ready && o.Role == cluster.RoleStandby && o.Timeline == state.Timeline {
		if answer.walEnd = o.LSN; o.Streaming {
			answer.streamed = o.LSN
		}
	}
	if l := a.agentReports(ctx)[backend]; l != nil {
		answer.walEnd, answer.streamed = max(answer.walEnd, l.Streamed), max(answer.streamed, l.Streamed)
	}
	return answer
}

func (a *Agent) queryStandby(ctx context.Context, b *cluster.Backend) standbyStatus {
	ctx, cancel := context.WithTimeout(ctx, a.cfg.Timeout)
	defer cancel()
	conn, err := a.connectTo(ctx, b, false)
	if err != nil {
		return standbyStatus{err: err}
	}
	defer closeConn(conn)
	row, err := query(ctx, conn, "SELECT EXISTS (SELECT FROM pg_stat_wal_receiver), pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()")
	if err != nil {
		return standbyStatus{err: err}
	}
	r := rowReader{row: row}
	answer := standbyStatus{receiver: r.text() == "t", streamed: r.lsn()}
	answer.walEnd, answer.err = max(answer.streamed, r.lsn()), r.err
	return answer
}

// suspects reports whether the next look should come soon, because it may refute a sender.
func (w *impostorWatch) hasSuspects() bool {
	return len(w.found) > 0 || slices.ContainsFunc(slices.Collect(maps.Values(w.claims)), func(c claim) bool { return c.contradictions == 1 })
}
