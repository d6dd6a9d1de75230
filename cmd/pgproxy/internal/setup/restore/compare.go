package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
)

// This file compares an attempt with the cluster's WAL. To PostgreSQL, a gap in the archive looks like its end.

// knownWAL is what is known about the WAL on the cluster's timeline. The positions are lower bounds.
type knownWAL struct {
	Written  cluster.LSN `json:"written"`
	Archived cluster.LSN `json:"archived"` // The segments before this position have been archived.
	// Final is true if the primary has shut down in order, so that no commit follows Written.
	Final bool `json:"final"`
}

func (k *knownWAL) raise(written, archived cluster.LSN) {
	if k.Archived = max(k.Archived, archived); !k.Final {
		k.Written = max(k.Written, written, k.Archived)
	}
}

// learnWAL adds what the members and this host's agent know to the record. Neither needs the old data.
func (r *Command) learnWAL() {
	r.record.WAL.raise(r.cluster.Written, r.cluster.Archived)
	var own host.ArchivePosition
	if err := r.server.ReadRecord(host.PositionFile, &own); err != nil {
		r.Printf("warning: this host does not know how far the WAL was archived: %v\n", err)
	} else if own.SystemID == r.cluster.SystemID && own.Timeline == r.cluster.Timeline {
		r.record.WAL.raise(0, own.To)
	}
}

// recordOldWAL adds what the stopped server's files show to the record, unless they are lost.
func (r *Command) recordOldWAL(ctx context.Context) error {
	s, wal := r.server, &r.record.WAL
	r.learnWAL()
	out, _ := s.Program(ctx, "pg_controldata", "-D", s.DataDirectory)
	checkpoint, err := cluster.ParseLSN(host.LabeledValue(out, host.ControlCheckpoint))
	segment, _ := strconv.ParseUint(host.LabeledValue(out, host.ControlSegment), 10, 64)
	current := host.LabeledValue(out, host.ControlSystem) == fmt.Sprint(r.cluster.SystemID) && host.LabeledValue(out, host.ControlTimeline) == fmt.Sprint(r.cluster.Timeline)
	if err != nil || segment == 0 || !current {
		return cmp.Or(ctx.Err(), r.save())
	}
	wal.raise(checkpoint, 0)
	// A copy that someone has put into the directory ends before the WAL that the members have seen.
	last := r.cluster.Primary == r.cluster.Node && wal.Written < checkpoint+pgwal.PageSize
	if last && host.LabeledValue(out, host.ControlState) == "shut down" {
		wal.Written, wal.Final = checkpoint, true
		// A server that archives begins a new segment for its shutdown checkpoint, and no recovery needs that one.
		if settings, _ := s.Settings(); pgconf.Archives(settings) && uint64(checkpoint)%segment == pgwal.LongPageHeader {
			if wal.Written -= pgwal.LongPageHeader; len(unarchived(s.Server)) == 0 {
				wal.Archived = wal.Written
			}
		}
	}
	return r.save()
}

// A verdict says what an attempt lacks. It is zero if the attempt has everything that the operator asked for.
type verdict struct {
	Lacks string `json:"lacks,omitempty"`
	// Avoidable is true if another attempt should find more, so that accepting this one needs --accept-loss.
	Avoidable bool `json:"avoidable,omitempty"`
	// Elsewhere is true if the attempt has ended on another timeline than the cluster's.
	Elsewhere bool `json:"elsewhere,omitempty"`
}

// recovery describes the WAL that the attempt follows.
func (r *Command) recovery(ctx context.Context) (pgwal.Recovery, error) {
	s := r.server
	settings, err := s.Settings()
	if err != nil {
		return pgwal.Recovery{}, err
	}
	timeline, timelineErr := strconv.ParseUint(cmp.Or(s.TimelineNumber(settings[host.TargetTimeline]), s.ControlField(ctx, host.ControlTimeline)), 0, 32)
	segment, segmentErr := strconv.ParseUint(s.ControlField(ctx, host.ControlSegment), 10, 64)
	if err := errors.Join(timelineErr, segmentErr); err != nil {
		return pgwal.Recovery{}, fmt.Errorf("read the timeline and the segment size of the attempt: %w", err)
	}
	along := pgwal.Recovery{DataDir: s.DataDirectory, Segment: segment, Timeline: uint32(timeline)}
	err = s.Owner.As(func() (err error) { along.History, err = pgwal.HistoryOf(along.DataDir, along.Timeline); return err })
	return along, err
}

// judge compares the paused attempt with the cluster's WAL. It returns an error if the attempt has missed its target.
func (r *Command) judge(ctx context.Context) (verdict, error) {
	s := r.server
	var paused struct {
		Replayed  string
		HasTarget bool
	}
	if err := s.Query(ctx, "postgres", `SELECT json_build_object('Replayed', pg_last_wal_replay_lsn(),
		'HasTarget', EXISTS (SELECT FROM pg_settings WHERE name ~ '^recovery_target(_(time|name|xid|lsn))?$' AND setting <> ''))`, &paused); err != nil {
		return verdict{}, err
	}
	replayed, parseErr := cluster.ParseLSN(paused.Replayed)
	along, err := r.recovery(ctx)
	if err = errors.Join(parseErr, err); err != nil {
		return verdict{}, err
	}
	var reach pgwal.Reach
	if err := s.Owner.As(func() error { reach = along.ReachAt(replayed); return nil }); err != nil {
		return verdict{}, err
	}
	r.learnWAL()
	v := r.record.WAL.compare(r.cluster.Timeline, along, reach)
	switch {
	case paused.HasTarget && !stoppedAt.MatchString(r.attemptLog()):
		cause := cmp.Or(v.Lacks, "the server has replayed all of the cluster's WAL, so the target is later than the last commit, "+
			"or names nothing after the backup; to get all commits, set no target")
		return v, fmt.Errorf("the recovery has not reached its target, and %s\nCause: %s%s", s.LastCommit(ctx), cause, r.remedy(v))
	case !paused.HasTarget || reach.Strayed:
		return v, nil
	case along.Timeline != r.cluster.Timeline: // The operator has chosen both the timeline and the target.
		return verdict{Elsewhere: true, Lacks: fmt.Sprintf("the recovery has followed timeline %d, but the cluster was on timeline %d; "+
			"if the target is after their fork, the attempt has other commits than the cluster had", along.Timeline, r.cluster.Timeline)}, nil
	}
	return verdict{}, nil
}

// compare returns what a recovery lacks of the WAL of the cluster, which is on the given timeline.
func (k knownWAL) compare(timeline uint32, along pgwal.Recovery, reach pgwal.Reach) verdict {
	const kB = 1024
	amount := fmt.Sprintf("at least %d kB of WAL", (max(k.Written, reach.End+1)-reach.End+kB-1)/kB)
	first := "; the first missing or damaged file is " + along.File(reach.Lacks)
	elsewhere := fmt.Sprintf("the recovery ends on timeline %d, but the cluster was on timeline %d", reach.Timeline, timeline)
	switch {
	case reach.Strayed:
		return verdict{Lacks: elsewhere + "; the server has replayed WAL that a change of the primary had discarded" + first, Avoidable: true, Elsewhere: true}
	case along.Timeline != timeline:
		return verdict{Lacks: elsewhere + first, Avoidable: true, Elsewhere: true}
	case reach.Timeline != timeline:
		return verdict{Lacks: elsewhere + ", so it lacks " + amount + first, Avoidable: true, Elsewhere: true}
	case reach.Lacks < k.Archived:
		return verdict{Lacks: "the recovery lacks " + amount + first + ", and the cluster has archived up to " + along.File(k.Archived-1), Avoidable: true}
	case reach.End < k.Written:
		return verdict{Lacks: "the recovery lacks " + amount + ", which is not known to have been archived" + first}
	case !k.Final:
		return verdict{Lacks: "the recovery has all WAL that the members know of, but the primary may have written more" + first}
	}
	return verdict{}
}

// remedy returns the advice for a verdict, after a line break.
func (r *Command) remedy(v verdict) string {
	check := "\nCheck the archive and restore_command (see " + r.server.AgentFile(attemptLogFile) + "), and "
	switch {
	case v.Elsewhere && !v.Avoidable:
	case v.Elsewhere:
		return check + "start again with pgproxy restore begin." + r.toolOptions()
	case v.Avoidable:
		return check + "repeat pgproxy restore try."
	case v.Lacks != "":
		return "\nIf another host or the old data has that file, see \"Missing WAL\" in backups.md."
	}
	return ""
}

// toolOptions returns what a backup tool has to be told, after a line break.
func (r *Command) toolOptions() string {
	if r.cluster.Timeline <= 1 {
		return ""
	}
	return fmt.Sprintf("\nThe cluster is on timeline %d. Barman needs --target-tli %[1]d, or it copies only the WAL of the backup's timeline.", r.cluster.Timeline)
}

// warn prints a verdict.
func (r *Command) warn(v verdict) {
	if v.Lacks != "" {
		r.Printf("WARNING: %s%s\n", v.Lacks, r.remedy(v))
	}
}
