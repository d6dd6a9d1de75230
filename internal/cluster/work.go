package cluster

import (
	"fmt"
	"time"
)

// WorkKind names work whose duration grows with the database or its load.
type WorkKind string

// The kinds of work.
const (
	WorkCheckpoint    WorkKind = "checkpoint"
	WorkShutdown      WorkKind = "shutdown"
	WorkStart         WorkKind = "start"
	WorkCrashRecovery WorkKind = "crash recovery" // only of a server that starts as a primary
	WorkReplay        WorkKind = "replay"
	WorkPromotion     WorkKind = "promotion"
	WorkRewind        WorkKind = "rewind"
	WorkCopy          WorkKind = "copy"
)

// LongReplay is the Local.ReplayTime from which a standby no longer counts as ready to accept writes.
const LongReplay = 3 * time.Second

// Work describes what a server is busy with. Its durations are measured at the time of the report.
type Work struct {
	Kind WorkKind      `json:"kind,omitempty"` // empty if the server has no such work
	For  time.Duration `json:"for,omitempty"`
	// Idle is the time since this or the previous work began or last advanced.
	Idle     time.Duration `json:"idle,omitempty"`
	Bytes    uint64        `json:"bytes,omitempty"`    // read and written so far
	Fraction float64       `json:"fraction,omitempty"` // share of the WAL that a crash recovery has replayed
}

// Stalled reports whether the work has stood still for so long that an operator should know. pg_rewind and
// pg_basebackup get longer, because they print nothing while they wait for a checkpoint or sync their files.
func (w Work) Stalled() bool {
	if w.Kind == WorkRewind || w.Kind == WorkCopy {
		return w.Idle >= 5*time.Minute
	}
	return w.Kind != "" && w.Idle >= 30*time.Second
}

// ReplayJustSlowed reports whether a long ReplayTime is too new to trust. A single slow record can cause it.
func (l *Local) ReplayJustSlowed() bool {
	return l.ReplayTime >= LongReplay && l.SlowReplayFor < 5*time.Second
}

func (l *Local) hasWork() bool { return l != nil && l.Work.Kind != "" }

// DescribeWork returns the progress of the server's own work, such as "shutdown, 120 MB so far". It returns "" if there is
// none, if Task describes it, or if l is nil.
func (l *Local) DescribeWork() string {
	if !l.hasWork() {
		return ""
	}
	replays := l.Work.Kind == WorkReplay || l.Work.Kind == WorkPromotion
	switch {
	case l.Work.Kind == WorkRewind || l.Work.Kind == WorkCopy:
		return ""
	case replays && l.ReplayTime >= time.Second:
		return fmt.Sprintf("%s, about %v left", l.Work.Kind, l.ReplayTime.Round(time.Second))
	case l.Work.Fraction > 0:
		return fmt.Sprintf("%s, %.0f%%", l.Work.Kind, 100*l.Work.Fraction)
	}
	return fmt.Sprintf("%s, %.1f MB so far", l.Work.Kind, float64(l.Work.Bytes)/(1<<20))
}

// Advancing reports whether a server has work that is coming to an end, so that a wait for the cluster should continue.
// The replay of a streaming standby may never end, and no operation waits for a copy, so neither counts.
func (all Reports) Advancing(s *State, now time.Time) bool {
	for _, b := range s.Backends {
		o := s.Operation
		bystander := o != nil && b.Name != o.Old && !o.hasSuccessor(b.Name)
		if b.Status == StatusDetached || all[b.Agent].Stale(now) || bystander {
			continue
		}
		l := all.agent(&b)
		if !l.hasWork() || l.Work.Stalled() {
			continue
		}
		mayNeverEnd := l.Work.Kind == WorkReplay && l.Streamed != 0
		if l.Work.Kind != WorkCopy && !mayNeverEnd {
			return true
		}
	}
	return false
}

// Checkpoints is the progress of the checkpoints that precede a planned shutdown.
type Checkpoints struct {
	Done bool `json:"done,omitempty"`
	// Last is the duration of the last checkpoint, and thus the expected duration of the shutdown.
	Last   time.Duration `json:"last,omitempty"`
	Failed string        `json:"failed,omitempty"`
}
