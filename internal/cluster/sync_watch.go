package cluster

import "slices"

// SyncStandby is a standby whose pg_stat_replication.sync_state is sync or quorum, so that commits may wait
// for it.
type SyncStandby struct {
	Backend  string // empty if the standby is not one of the cluster's backends
	Flush    LSN
	Receiver bool // the client only receives WAL and cannot be promoted, like pg_receivewal
}

// SyncView is one member's observation of a primary's synchronous standbys.
type SyncView struct {
	Sync
	// Complete is true if Num of the Standbys have caught up, so that they also have the commits that earlier
	// synchronous standbys confirmed. They then cover every commit that the primary has acknowledged.
	Complete bool `json:"complete,omitempty"`
}

// String formats the view like Sync.String, and appends whether it is complete.
func (v SyncView) String() string {
	if v.Complete {
		return v.Sync.String() + ", complete"
	}
	return v.Sync.String()
}

// SyncWatch tracks a primary's synchronous standbys over consecutive probes. The zero value is ready to use.
type SyncWatch struct {
	view SyncView
	// since is the WAL position that the standbys in view must reach for the view to be complete. It is the
	// end of the primary's WAL when view was observed for the second time, or 0 before that. Other standbys
	// can have confirmed only commits before this position.
	since LSN
}

// View returns the result of the last probe.
func (w SyncWatch) View() SyncView { return w.view }

// Next returns w updated with another probe of the same primary. The caller must read the values in this
// order: synchronous_standby_names, the end of the WAL, and the standbys.
func (w SyncWatch) Next(names SyncNames, end LSN, standbys []SyncStandby) SyncWatch {
	next := SyncWatch{view: SyncView{Sync: Sync{Method: names.Method, Num: names.Num}}}
	receivers, outsideStandbys := 0, 0
	for _, s := range standbys {
		switch {
		case s.Backend == "" && s.Receiver:
			receivers++
		case s.Backend == "":
			outsideStandbys++
		default:
			next.view.Standbys = append(next.view.Standbys, s.Backend)
		}
	}
	slices.Sort(next.view.Standbys)
	if names.Method != SyncNone {
		// Clients such as pg_receivewal may have provided some of the confirmations, so fewer backends are
		// certain to have each commit.
		next.view.Num = max(1, names.Num-receivers)
		// If standbys outside the cluster confirm commits, it is possible that no backend has a given commit.
		if outsideStandbys > 0 {
			next.view.Num = max(0, names.Num-receivers-outsideStandbys)
		}
		next.view.Listed = len(next.view.Standbys)
	}
	switch {
	case !next.view.Sync.Equal(w.view.Sync):
		return next
	case w.since == 0:
		next.since = end
	default:
		next.since = w.since
	}
	have := 0
	for _, s := range standbys {
		if s.Backend != "" && s.Flush >= next.since {
			have++
		}
	}
	enoughCaughtUp := have > 0 && have >= next.view.Num
	next.view.Complete = w.view.Complete || enoughCaughtUp
	return next
}
