package plan

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// A server's surplus is the WAL that it has and the cluster lacks. No rewind or rebuild deletes it by itself if its
// commits span more than failover.max_loss (S6).

// Surplus describes the WAL that ActionExamine reads.
type Surplus struct {
	Timeline uint32      // the server's timeline
	From     cluster.LSN // where the server's WAL leaves that of the cluster
	// Limit is the longest span of commits that may be deleted. It is 0 if even a single commit must be kept.
	Limit time.Duration
	// End and WALLimit are those of Server, and so change if the server writes more WAL.
	End, WALLimit cluster.LSN
}

// Examined is the result of ActionExamine.
type Examined struct {
	Of      Surplus
	Commits bool          // the surplus has a commit of an application
	Span    time.Duration // from the first such commit to the last; a lower bound if it exceeds Of.Limit
	Gone    bool          // a part of the surplus is no longer in pg_wal
	Damaged bool          // the surplus cannot be read up to the server's last checkpoint
}

// keeps returns the value of cluster.Local.Keeps.
func (e Examined) keeps() string {
	switch {
	case e.Gone:
		return fmt.Sprintf("may have commits that the cluster lacks, and has removed the WAL after %v that would show them", e.Of.From)
	case e.Damaged:
		return fmt.Sprintf("may have commits that the cluster lacks, and the WAL after %v that would show them is damaged", e.Of.From)
	case e.Commits && e.Of.Limit == 0:
		return fmt.Sprintf("has commits that the cluster lacks, on a timeline %d whose number another promotion has used", e.Of.Timeline)
	case e.Span > e.Of.Limit:
		return fmt.Sprintf("has commits that the cluster lacks, and they span more than failover.max_loss (%v)", e.Of.Limit)
	}
	return ""
}

// surplus returns the WAL that has to be examined before the server's data is discarded. It returns false if there is
// none, or if another rule allows discarding it.
func (v View) surplus() (Surplus, bool) {
	s, b := v.Server, v.State.Backend(v.Backend)
	if v.State.MaxLoss == 0 || b == nil || v.State.LastPrimary() == v.Backend || v.Disk.Shared {
		return Surplus{}, false
	}
	ordered := b.Recovery != nil || b.Rebuild && !b.Diverged
	// A second primary of a timeline has written its own WAL, which may well end before the cluster's fork.
	oldSnapshot := v.endsBeforeFork() && !v.divergedTimeline()
	// The data is a copy, half rewritten, an old snapshot, or that of another cluster.
	notOriginal := s.Backup || v.Files.Replay.Pending() || v.Files.Marker || oldSnapshot || s.SystemID != v.State.SystemID
	if ordered || notOriginal || v.leftToOperator(b) {
		return Surplus{}, false
	}
	x := Surplus{Timeline: s.Timeline, From: v.partsAt(), Limit: v.State.MaxLoss, End: s.End, WALLimit: s.WALLimit}
	followed := max(b.DivergedAfter, v.State.Marks.Flushed[v.Backend])
	switch sameNumber := b.Diverged || v.divergedTimeline(); {
	case sameNumber && followed > 0 && !v.State.Differs(s.History) && s.Timeline <= v.State.Timeline:
		x.From = min(x.From, followed) // A standby was started as a primary, without a promotion.
	case sameNumber && len(s.History) > 0:
		x.From, x.Limit = min(x.From, s.History[len(s.History)-1].End), 0
	case sameNumber:
		x.From, x.Limit = 0, 0
	case v.State.LossAccepted(s.Timeline):
		return Surplus{}, false
	}
	end := s.End
	if s.State == cluster.ServerStopped && !s.Clean { // End is then the last checkpoint.
		if end = s.WALLimit; end == 0 {
			end = math.MaxUint64
		}
	}
	return x, end > x.From
}

// partsAt returns the position at which the timeline histories of the server and the cluster part. It is
// math.MaxUint64 if they do not, or if the cluster has no history.
func (v View) partsAt() cluster.LSN {
	if len(v.history()) == 0 {
		return math.MaxUint64
	}
	own := append(slices.Clone(v.Server.History), cluster.Fork{Timeline: v.Server.Timeline, End: math.MaxUint64})
	theirs := append(slices.Clone(v.history()), cluster.Fork{Timeline: v.State.Timeline, End: math.MaxUint64})
	common := 0
	for common < min(len(own), len(theirs)) && own[common] == theirs[common] {
		common++
	}
	// As in cluster.LeftAt, a later fork can lie before an earlier one.
	at := cluster.LSN(math.MaxUint64)
	for _, f := range slices.Concat(own[common:], theirs[common:]) {
		at = min(at, f.End)
	}
	if common > 0 && common < min(len(own), len(theirs)) && own[common].Timeline != theirs[common].Timeline {
		at = min(at, own[common-1].End)
	}
	return at
}

// judgeSurplus returns the values of cluster.Local.Keeps and Expendable. If neither is set, x has to be examined, unless
// it is zero because the agent cannot do that now.
func (v View) judgeSurplus() (keeps string, expendable bool, x Surplus) {
	switch v.Server.State {
	case cluster.ServerMissing:
		return "", true, x
	case cluster.ServerStopped, cluster.ServerStandby:
	case cluster.ServerUnknown, cluster.ServerStarting, cluster.ServerPrimary, cluster.ServerHung, cluster.ServerBusy:
		return "", false, x
	}
	if v.controlUnreadable() || v.forkUnknown() {
		return "", false, x
	}
	x, exists := v.surplus()
	if !exists {
		return "", true, Surplus{}
	}
	// More WAL cannot make kept commits expendable.
	grown := v.Examined.Of
	grown.End, grown.WALLimit = x.End, x.WALLimit
	if keeps = v.Examined.keeps(); keeps != "" && grown == x {
		return keeps, false, x
	}
	return "", v.Examined.Of == x, x
}

// forkUnknown reports whether a limit applies to a server of an earlier timeline, and the cluster's history is missing.
func (v View) forkUnknown() bool {
	b := v.State.Backend(v.Backend)
	limited := v.State.MaxLoss > 0 && b.KeepsData() && !v.Files.Marker && !v.State.LossAccepted(v.Server.Timeline)
	return limited && v.Server.Timeline < v.State.Timeline && len(v.history()) == 0 && !v.canFollow()
}

// guardSurplus returns the step to take instead of s if that would discard a surplus, or lets the leader order a rebuild.
func (v View) guardSurplus(s Step) Step {
	if v.State == nil || v.State.MaxLoss == 0 || v.State.Primary == "" {
		return s
	}
	b := v.State.Backend(v.Backend)
	leaderWaits := s.Action == ActionNone && b != nil && b.Diverged && b.Status != cluster.StatusDetached && v.State.Operation == nil
	discards := s.Action == ActionRewind || s.Action == ActionRebuild && !b.Rebuilding()
	if !discards && !leaderWaits {
		return s
	}
	switch keeps, expendable, x := v.judgeSurplus(); {
	case expendable:
	case keeps != "" && v.Server.State == cluster.ServerStopped && v.startsAsPrimary(b):
		return Step{Action: ActionStopHard, Why: "the server is a replaced primary and must start as a standby"}
	case keeps != "":
		return wait("the server %s", keeps)
	case x != Surplus{}:
		return Step{Action: ActionExamine, Surplus: x, Why: fmt.Sprintf("the cluster may lack the WAL after %v", x.From)}
	case v.controlUnreadable():
		return refuse("the control file cannot be read: rebuild the server with pgproxy recover %s", v.Backend)
	case v.forkUnknown():
		return refuse("the server's commits cannot be compared until an agent reports the primary's timeline history; to give them up, run pgproxy recover %s", v.Backend)
	}
	return s
}
