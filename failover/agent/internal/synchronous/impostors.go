package synchronous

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

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// A replication connection claims to be a backend through its slot or its application_name. Neither proves
// its identity, because a copy of a standby's data directory has both. A connection with a false claim is an
// impostor. To detect one, the primary's agent queries the backend directly and checks that it has the WAL
// that the connection has confirmed.

// BackupApplicationName is the application_name of the base backups that agents take.
const BackupApplicationName = "pg_basebackup"

const (
	// verifyRetryInterval is the delay between two queries to a backend that does not respond.
	verifyRetryInterval = time.Second
	// verifyTimeout is how long a connection may confirm commits while its backend does not respond.
	verifyTimeout = 5 * time.Second
	// impostorReportTime is how long an impostor stays in the report after it was last seen, so that the
	// leader does not miss it.
	impostorReportTime = 10 * time.Second
)

// claimedBackend returns the backend that the replication connection s claims to come from, or "". Using the
// slot of another backend that has an agent is a claim, unless s is the base backup of a rebuild. Using a
// backend's application_name is a claim only if s is a candidate for synchronous standby.
func (w *impostorWatch) claimedBackend(v *plan.GuaranteeView, s *plan.Sender) string {
	// The base backup that rebuilds a backend legitimately uses that backend's slot.
	if s.Name == BackupApplicationName {
		return ""
	}
	byName, byKeptName, ambiguous := "", "", false
	for i := range v.State.Backends {
		b := &v.State.Backends[i]
		kept, seen := w.names[b.Name]
		connected := slices.ContainsFunc(v.Senders, func(o plan.Sender) bool { return o.Slot == plan.SlotName(b.Name) })
		switch {
		case b.Name == v.Backend || v.State.Shares(v.Backend, b.Name):
		case b.Agent != "" && s.Slot == plan.SlotName(b.Name):
			return b.Name
		case s.Priority == 0:
		case b.Agent != "" && (strings.EqualFold(s.Name, b.Name) || v.HasAcceptedName(s, b.Name)):
			byName = b.Name
		case seen && strings.EqualFold(s.Name, kept) && (byKeptName == "" || !connected):
			byKeptName = b.Name
		case !seen && b.Status != cluster.StatusDown:
			// Standbys can share an application_name, so s may belong to this backend, which has not used its
			// slot yet.
			ambiguous = true
		}
	}
	if ambiguous {
		return byName
	}
	return cmp.Or(byName, byKeptName)
}

// standbyStatus is a standby's own account of its WAL. It is read after the replication connection that
// claims to be that standby was observed, so the real standby has all WAL that it had confirmed by then.
type standbyStatus struct {
	// err is set if the backend could not be queried. In that case walEnd and streamed come from older
	// observations, and receiver is unset.
	err      error
	receiver bool        // true if the backend has a WAL receiver
	walEnd   cluster.LSN // end of the backend's WAL
	streamed cluster.LSN // end of the WAL that the backend has received by streaming
}

// claim tracks whether one replication connection really comes from the backend that it claims to be.
type claim struct {
	backend  string
	identity plan.Identity
	walEnd   cluster.LSN // flushed WAL position of the primary when the sender was first seen
	// initialFlush is the flush position of a WAL sender that was already connected at the agent's first
	// check. Such a connection may be left over from a failed host. If its standby is unreachable, the
	// connection becomes suspect only when it confirms WAL beyond this position.
	initialFlush cluster.LSN
	// proven is true once the connection needs no further checks. That requires that it uses the backend's
	// slot, and that the backend has streamed WAL written after the connection was first seen. Only one
	// connection can use a slot, so this one must be the backend's.
	proven     bool
	verified   cluster.LSN // highest flush position that the backend was shown to have
	missingWAL bool        // true if the backend's last status lacked WAL that the sender has confirmed
	// contradictions counts the consecutive checks which suggested that the connection does not come from the
	// backend. One is not enough, because the standby may just be disconnecting.
	contradictions   int
	unreachableSince time.Time // since when queries to the backend have failed; zero if they succeed
	queriedAt        time.Time
}

// due reports whether it is time to query the backend again, to verify that the replication connection s
// comes from it.
func (c claim) due(s *plan.Sender, now time.Time) bool {
	switch {
	case c.proven, c.identity == plan.IdentityVerified && s.Flush <= c.verified:
		return false
	case c.unreachableSince.IsZero(), c.contradictions == 1:
		return true
	}
	return now.Sub(c.queriedAt) >= verifyRetryInterval
}

// next returns c updated with answer, the result of asking the backend how much WAL it has. It compares the
// answer with the WAL that the replication connection s has confirmed.
func (c claim) next(s *plan.Sender, answer standbyStatus, now time.Time) claim {
	c.queriedAt = now
	exclusive := s.Slot == plan.SlotName(c.backend)
	c.missingWAL = answer.walEnd < s.Flush && s.Flush > c.initialFlush
	switch refused := errors.Is(answer.err, syscall.ECONNREFUSED); {
	case answer.err == nil && (!answer.receiver || answer.walEnd < s.Flush):
		c.unreachableSince = time.Time{}
		if c.contradictions++; c.contradictions > 1 {
			c.identity = plan.IdentityRefuted
		} else if c.identity == plan.IdentityVerified {
			c.identity = plan.IdentityPending
		}
	case answer.walEnd >= s.Flush || answer.streamed > c.walEnd && exclusive:
		c.identity, c.verified, c.proven = plan.IdentityVerified, s.Flush, answer.streamed > c.walEnd && exclusive
		c.missingWAL, c.contradictions, c.unreachableSince = false, 0, time.Time{}
	default:
		if c.unreachableSince.IsZero() {
			c.unreachableSince = now
		}
		if refused {
			c.contradictions++
		}
		if c.identity == plan.IdentityVerified {
			c.identity = plan.IdentityPending
		}
		overdue := refused && c.contradictions > 1 || now.Sub(c.unreachableSince) >= verifyTimeout
		if c.identity == plan.IdentityPending && overdue && s.Counts && s.Streams && c.missingWAL {
			c.identity = plan.IdentityDoubted
		}
	}
	return c
}

// impostorWatch is the state that the agent keeps to verify the identity of WAL senders.
type impostorWatch struct {
	claims        map[int]claim // by process ID of the WAL sender; nil before the first check
	found         map[string]foundImpostor
	names         map[string]string      // application_name with which each backend last used its slot
	verifiedFlush map[string]cluster.LSN // last verified flush position of each backend
}

// foundImpostor describes the most recent replication connection that was found, or is suspected, to falsely
// claim to be a given backend.
type foundImpostor struct {
	cluster.Impostor
	pid        int // process ID of the impostor's WAL sender
	address    string
	seen       time.Time   // when the connection was last seen with IdentityDoubted or IdentityRefuted
	confirming bool        // true if the connection could confirm synchronous commits at the last check
	upTo       cluster.LSN // upper limit of the WAL positions that the connection may have confirmed
}

// verify checks whether each replication connection in v comes from the standby that it claims to be, and
// stores the result in its Identity. flushed is the primary's flushed WAL position, and ask queries a backend
// for its WAL status.
func (w *impostorWatch) verify(v *plan.GuaranteeView, flushed cluster.LSN, now time.Time, ask func(backend string) standbyStatus) {
	claims := make([]claim, len(v.Senders))
	var asking sync.WaitGroup
	for i := range v.Senders {
		s := &v.Senders[i]
		c := w.claimOf(v, s, flushed)
		claims[i] = c
		switch slot := plan.SlotName(c.backend); {
		case c.backend == "" || s.Flush == 0:
			// A sender needs no verification if it claims no backend or has confirmed no WAL yet.
		case s.Slot != slot && slices.ContainsFunc(v.Senders, func(o plan.Sender) bool { return o.Slot == slot }):
			// A standby has only one replication connection, and another one already uses this backend's
			// slot. The empty status counts as evidence that s does not come from the backend.
			claims[i] = c.next(s, standbyStatus{}, now)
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
		if s.Identity = c.identity; c.identity == plan.IdentityVerified && s.Slot == plan.SlotName(c.backend) {
			w.names[c.backend], w.verifiedFlush[c.backend] = s.Name, s.Flush
		}
	}
	w.updateFound(v, flushed, now)
}

// claimOf returns the verification state of the replication connection s. It starts a new one if s is new or
// now claims to be a different backend.
func (w *impostorWatch) claimOf(v *plan.GuaranteeView, s *plan.Sender, flushed cluster.LSN) claim {
	backend := w.claimedBackend(v, s)
	if c, known := w.claims[s.PID]; known && c.backend == backend {
		return c
	}
	c := claim{backend: backend, identity: plan.IdentityPending, walEnd: flushed}
	if w.claims == nil {
		c.initialFlush = s.Flush
	}
	if f := w.found[backend]; f.Certain && f.Name == s.Name && f.address == s.Address {
		// A client that was already proven not to be this backend has reconnected. Reject it after one failed
		// check instead of two, or the real standby would never get its slot back.
		c.contradictions = 1
	}
	return c
}

// updateFound updates the list of impostors, the replication connections that falsely claim to be a standby.
// An impostor stays listed until enough real standbys have the commits that it confirmed. A connection that
// confirms commits and closes before it is verified also counts as an impostor.
func (w *impostorWatch) updateFound(v *plan.GuaranteeView, flushed cluster.LSN, now time.Time) {
	found := make(map[string]foundImpostor)
	for backend, f := range w.found {
		if c, there := w.claims[f.pid]; f.Pending && there && !c.missingWAL {
			continue
		}
		if f.confirming {
			f.upTo, f.confirming = flushed, false
		}
		_, there := w.claims[f.pid]
		f.Pending, f.Awaited = f.Pending && there, 0
		found[backend] = f
	}
	for i := range v.Senders {
		s := &v.Senders[i]
		c := w.claims[s.PID]
		f := found[c.backend]
		confirming := s.Counts || s.Priority > 0 && s.Identity == plan.IdentityRefuted
		pending := !s.IsImpostor() && c.missingWAL && s.Counts && s.Streams && (!f.Confirmed || f.Pending)
		if !s.IsImpostor() && !pending {
			continue
		}
		if !f.confirming {
			f.Backend, f.Name, f.Certain, f.Pending = c.backend, s.Name, s.Identity == plan.IdentityRefuted, pending
			f.pid, f.address = s.PID, s.Address
		}
		if !pending {
			f.seen = now
		} else if f.pid == s.PID && c.contradictions == 0 && s.Slot == plan.SlotName(c.backend) {
			f.Awaited = s.Flush
		}
		if confirming {
			f.Confirmed, f.confirming, f.upTo = true, true, flushed
		}
		found[c.backend] = f
	}
	for backend, f := range found {
		f.Confirmed = f.confirming || f.Confirmed && !v.Replicated(f.upTo)
		if found[backend] = f; !f.Confirmed && now.Sub(f.seen) >= impostorReportTime {
			delete(found, backend)
		}
	}
	w.found = found
}

// text describes the impostor for an operator.
func (f foundImpostor) text() string {
	text := fmt.Sprintf("a replication client at %s streams with the slot or the name of %s, but is not that server; stop it, or change its primary_conninfo and primary_slot_name", f.address, f.Backend)
	if !f.Certain {
		text = fmt.Sprintf("a replication client at %s has streamed in the name of %s, and %[2]s cannot be reached to verify that connection; stop the client, or make %[2]s reachable", f.address, f.Backend)
	}
	if f.Confirmed {
		text += ". The client may have confirmed commits, so failover is blocked until it stops confirming and a real standby has those commits"
	}
	return text
}

// watchImpostors checks that each replication connection of a primary comes from the standby that it claims
// to be, and reports those that do not. If a connection is proven false and occupies the slot of a standby,
// watchImpostors terminates it.
func (k *Keeper) watchImpostors(ctx context.Context, w *impostorWatch, v *plan.GuaranteeView, flushed cluster.LSN) error {
	w.verify(v, flushed, time.Now(), func(backend string) standbyStatus { return k.standbyStatus(ctx, v.State, backend) })
	k.reportImpostors(w)
	for i := range v.Senders {
		s := &v.Senders[i]
		if s.Identity != plan.IdentityRefuted || plan.IsExternalSlot(s.Slot) {
			continue
		}
		k.deps.Log.Warn("terminating a replication connection that uses a standby's slot but is not that standby", "slot", s.Slot, "client", s.Address)
		end := fmt.Sprintf("SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE active_pid = %d", s.PID)
		if _, err := query.Rows(ctx, k.deps.Conn, end); err != nil {
			return fmt.Errorf("terminate the connection that uses slot %s: %w", s.Slot, err)
		}
	}
	return nil
}

// reportImpostors stores the replication connections that falsely claim to be a standby, for the agent's
// report. It notifies the leader if the list has changed.
func (k *Keeper) reportImpostors(w *impostorWatch) {
	var now []foundImpostor
	for _, backend := range slices.Sorted(maps.Keys(w.found)) {
		now = append(now, w.found[backend])
	}
	before := k.impostors.Swap(&now)
	if before == nil || !slices.EqualFunc(*before, now, func(x, y foundImpostor) bool { return x.Impostor == y.Impostor }) {
		k.deps.Nudge()
	}
}

// addImpostors adds the replication connections that falsely claim to be a standby to the report l, along
// with a problem that describes them.
func (k *Keeper) addImpostors(l *cluster.Local) {
	found := k.impostors.Load()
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

// standbyStatus queries a backend for the end of its WAL. If the query fails, it derives a lower limit from
// this member's last probe of the backend and from the last report of the backend's agent.
func (k *Keeper) standbyStatus(ctx context.Context, state *cluster.State, backend string) standbyStatus {
	answer := k.queryStandby(ctx, state.Backend(backend))
	if answer.err == nil {
		return answer
	}
	if o := k.deps.Observations()[backend]; o.Ready && o.Role == cluster.RoleStandby && o.Timeline == state.Timeline {
		if answer.walEnd = o.LSN; o.Streaming {
			answer.streamed = o.LSN
		}
	}
	if l := k.deps.Agents(ctx)[backend]; l != nil {
		answer.walEnd, answer.streamed = max(answer.walEnd, l.Streamed), max(answer.streamed, l.Streamed)
	}
	return answer
}

func (k *Keeper) queryStandby(ctx context.Context, b *cluster.Backend) standbyStatus {
	ctx, cancel := context.WithTimeout(ctx, k.deps.Timeout)
	defer cancel()
	conn, err := k.deps.ConnectTo(ctx, b)
	if err != nil {
		return standbyStatus{err: err}
	}
	defer query.Close(conn)
	row, err := query.Row(ctx, conn, "SELECT EXISTS (SELECT FROM pg_stat_wal_receiver), pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()")
	if err != nil {
		return standbyStatus{err: err}
	}
	r := query.Reader{Row: row}
	answer := standbyStatus{receiver: r.Text() == "t", streamed: r.LSN()}
	answer.walEnd, answer.err = max(answer.streamed, r.LSN()), r.Err
	return answer
}

// hasSuspects reports whether a replication connection has been listed as an impostor, or has failed one
// identity check. The caller then checks more often.
func (w *impostorWatch) hasSuspects() bool {
	return len(w.found) > 0 || slices.ContainsFunc(slices.Collect(maps.Values(w.claims)), func(c claim) bool { return c.contradictions == 1 })
}
