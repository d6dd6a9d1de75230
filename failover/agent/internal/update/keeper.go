package update

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

const (
	watchInterval = time.Second
	// quietTime is how long the program must stay unchanged, without a package manager. It covers make install, which
	// takes no lock, and the gap between two commands of a script.
	quietTime = 5 * time.Second
	// checkInterval is the time between two checks of the new program, or of the libraries.
	checkInterval = 5 * time.Second
	checkTimeout  = 30 * time.Second
)

// Deps holds what the Keeper needs from the agent.
type Deps struct {
	Postmaster func() int                  // process ID, or 0
	Replaced   func() bool                 // true if the last inspection has found the program replaced
	Enabled    func() bool                 // true if the configuration allows the automatic restart
	Installing func() bool                 // PackageManagerRunning, except in tests
	Stamp      func() string               // identifies the installed program
	Idle       func() bool                 // true if the server accepts queries, and no step or operation is running
	Check      func(context.Context) error // fails if the server would not start again
	// Limits returns the running limits, and those in the files if configured is true.
	Limits func(ctx context.Context, configured bool) ([]cluster.Limit, error)
}

// Keeper follows an update from the replacement of the program until the server's restart.
type Keeper struct {
	deps   Deps
	latest atomic.Pointer[findings]
}

// findings is what the Keeper knows about one postmaster.
type findings struct {
	pid       int
	update    cluster.Update
	libraries []string
	limits    []cluster.Limit
	stamp     string
	// noticed is when the program was first found replaced, and changed when the installation was last seen to continue.
	noticed, changed, checked time.Time
}

// New returns a Keeper.
func New(deps Deps) *Keeper { return &Keeper{deps: deps} }

// Run watches the server until ctx ends.
func (k *Keeper) Run(ctx context.Context) {
	for f := (findings{}); ; {
		if !sleep.For(ctx, watchInterval) {
			return
		}
		if pid := k.deps.Postmaster(); pid != f.pid {
			f = findings{pid: pid}
		}
		if f.limits == nil && k.deps.Idle() { // Only a restart changes the running values.
			asking, cancel := context.WithTimeout(ctx, checkInterval)
			f.limits, _ = k.deps.Limits(asking, false) // Unknown limits hold back the primary's restart.
			cancel()
		}
		if k.deps.Replaced() {
			k.follow(ctx, &f)
		} else if time.Since(f.checked) >= checkInterval {
			f = findings{pid: f.pid, limits: f.limits, libraries: oldLibraries(pgproc.Maps(f.pid)), checked: time.Now()}
		}
		k.latest.Store(new(f))
	}
}

// follow updates the findings on a server whose program has been replaced.
func (k *Keeper) follow(ctx context.Context, f *findings) {
	now := time.Now()
	if f.noticed.IsZero() {
		f.noticed = now
	}
	if stamp := k.deps.Stamp(); stamp != f.stamp {
		f.stamp, f.changed = stamp, now
	}
	switch {
	case !k.deps.Enabled():
		f.update = cluster.Update{Off: true}
	case k.deps.Installing():
		f.update, f.changed = cluster.Update{Installing: true}, now
	case now.Sub(f.changed) < quietTime || !k.deps.Idle():
		f.update, f.checked = cluster.Update{}, time.Time{}
	case now.Sub(f.checked) >= checkInterval:
		ctx, cancel := context.WithTimeout(ctx, checkTimeout)
		defer cancel()
		f.update = cluster.Update{Ready: true}
		err := k.deps.Check(ctx)
		if err == nil {
			f.limits, err = k.deps.Limits(ctx, true)
		}
		if err != nil {
			f.update = cluster.Update{Fault: err.Error()}
		}
		f.checked = time.Now()
	}
}

// Report adds the findings to l. The inspection alone decides whether l.Update is nil, because the leader takes a
// running server without it as restarted.
func (k *Keeper) Report(l *cluster.Local) {
	switch f := k.latest.Load(); {
	case f == nil || f.pid != k.deps.Postmaster():
	case l.Update == nil:
		l.OldLibraries, l.Limits = f.libraries, f.limits
	case !f.noticed.IsZero():
		l.Update, l.Limits = new(f.update), f.limits
		l.Update.For = time.Since(f.noticed)
	}
}
