package timelines

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	checkInterval = 10 * time.Second
	// refreshWait is how long Refresh waits for the archive.
	refreshWait = 3 * time.Second
	recordFile  = "foreign_timelines.json"
)

// Deps holds what a Keeper needs. The fields without a comment are those of agent.Deps.
type Deps struct {
	Backend string
	Server  *local.Server
	Log     *slog.Logger
	State   func() *cluster.State
	Confirm func(ctx context.Context, what string) error

	Idle       func() bool                                     // reports whether the server runs, and the agent runs no step
	Agents     func(context.Context) map[string]*cluster.Local // returns the last report of each agent, by backend name
	Command    func(context.Context) (string, error)           // returns the restore_command of the cluster's archive, or ""
	ArchivedTo func() cluster.LSN                              // returns the end of the archived WAL, or 0 if that is unknown
}

// histories holds the contents of history files, by timeline.
type histories = map[uint32][]byte

// record is what the agents have found in the archive, by backend name. It is immutable.
type record struct {
	SystemID uint64               `json:"system_id"`
	Found    map[string]histories `json:"found"`
}

// Keeper knows the foreign timelines. It is safe for concurrent use.
type Keeper struct {
	deps     Deps
	record   atomic.Pointer[record] // only Load and Run write it
	requests chan chan struct{}     // Run closes each request after a check
	gapless  uint32                 // the timeline for which closeGap has nothing left to do; only Run uses it
}

// New returns a Keeper. Call Load before Run.
func New(deps Deps) *Keeper { return &Keeper{deps: deps, requests: make(chan chan struct{})} }

// Load reads what pgproxy has found in its previous run. An unreadable file counts as missing.
func (k *Keeper) Load() {
	r, _ := disk.ReadJSON[record](k.deps.Server.StateFile(recordFile))
	k.record.Store(r)
}

// Run checks the archive until ctx ends.
func (k *Keeper) Run(ctx context.Context) {
	for lastLogged := ""; ; {
		var err error
		select {
		case <-ctx.Done():
			return
		case done := <-k.requests:
			err = k.check(ctx, func() bool { return true })
			close(done)
		case <-time.After(checkInterval):
			err = k.check(ctx, k.deps.Idle)
		}
		if text := fmt.Sprint(err); text != lastLogged && ctx.Err() == nil {
			if lastLogged = text; err != nil {
				k.deps.Log.Warn("could not check the WAL archive for foreign timelines", "err", err)
			}
		}
	}
}

// Refresh has Run check the archive now, even if the server is stopped, and waits a short time for the result. It
// returns immediately while there is no primary.
func (k *Keeper) Refresh(ctx context.Context) {
	if !steady(k.deps.State()) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, refreshWait)
	defer cancel()
	done := make(chan struct{})
	select {
	case k.requests <- done:
	case <-ctx.Done():
	}
	select {
	case <-done:
	case <-ctx.Done():
	}
}

// steady reports whether the cluster is not about to get a new timeline of its own.
func steady(s *cluster.State) bool { return s.Operation == nil && s.UpPrimary() != nil }

// check updates the record from the other agents' reports, and from the archive for as long as allowed returns true.
func (k *Keeper) check(ctx context.Context, allowed func() bool) (err error) {
	state := k.deps.State()
	if !steady(state) {
		return nil
	}
	for name, l := range k.deps.Agents(ctx) {
		if name != k.deps.Backend && l.SystemID == state.SystemID {
			err = errors.Join(err, k.save(state, name, l.ForeignTimelines))
		}
	}
	wanted := func() bool {
		now := k.deps.State()
		return steady(now) && now.SystemID == state.SystemID && now.Timeline == state.Timeline && allowed()
	}
	if !wanted() {
		return err
	}
	known := k.own(state)
	found, probeErr := k.probe(ctx, state, len(known), wanted)
	if probeErr == nil && len(found) > len(known) {
		// A member with an outdated state would take the cluster's own promotion for a foreign one.
		probeErr = k.deps.Confirm(ctx, "report a foreign timeline")
	}
	switch {
	case !wanted():
		return err
	case probeErr != nil:
		return errors.Join(err, probeErr)
	case len(found) > len(known):
		k.deps.Log.Warn("the WAL archive has a timeline that does not belong to the cluster", "timeline", int(state.Timeline)+len(found))
	}
	return errors.Join(err, k.save(state, k.deps.Backend, found))
}

// save replaces what the agent of a backend has found. It keeps the timelines that the cluster has passed, because the
// local server may not have passed them yet.
func (k *Keeper) save(state *cluster.State, backend string, found histories) error {
	all, files := make(map[string]histories), make(histories)
	maps.Copy(all, k.found(state))
	maps.Copy(files, all[backend])
	maps.DeleteFunc(files, func(timeline uint32, _ []byte) bool { return timeline > state.Timeline })
	maps.Copy(files, found)
	if len(files)+len(all[backend]) == 0 || reflect.DeepEqual(files, all[backend]) {
		return nil
	}
	all[backend] = files
	r := &record{SystemID: state.SystemID, Found: all}
	k.record.Store(r)
	return disk.WriteJSON(k.deps.Server.StateFile(recordFile), r)
}

func (k *Keeper) found(state *cluster.State) map[string]histories {
	if r := k.record.Load(); r != nil && r.SystemID == state.SystemID {
		return r.Found
	}
	return nil
}

// own returns the foreign timelines that this agent has found.
func (k *Keeper) own(state *cluster.State) histories {
	files := maps.Clone(k.found(state)[k.deps.Backend])
	maps.DeleteFunc(files, func(timeline uint32, _ []byte) bool { return timeline <= state.Timeline })
	return files
}

// known returns the history files that the agent of any backend has found.
func (k *Keeper) known(state *cluster.State) histories {
	all := make(histories)
	for _, b := range state.Backends {
		maps.Copy(all, k.found(state)[b.Name])
	}
	return all
}

// Report adds the foreign timelines that this agent has found to l.
func (k *Keeper) Report(l *cluster.Local) {
	if k.record.Load() != nil {
		l.ForeignTimelines = k.own(k.deps.State())
	}
}

// Filter returns the shell text that keeps a restore_command from finding a foreign timeline, if it precedes that
// command. It returns "" if no such timeline is known.
func (k *Keeper) Filter() string {
	state := k.deps.State()
	if k.known(state)[state.Timeline+1] == nil {
		return ""
	}
	return "test %f != " + fileName(state.Timeline+1) + " || exit 1; "
}
