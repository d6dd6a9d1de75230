package drbd

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

const (
	inspectInterval = time.Second
	// GiveUpWait is how long a former owner that is still connected may take to stop its server and release
	// the disk. After that, the new owner assumes that pgproxy on the peer is not responding, and disconnects
	// by force.
	GiveUpWait = 10 * time.Second
	// repeatDelay is the minimum time before a successful Adjust or Renew step is repeated. These steps can
	// succeed without lasting effect, for example while the peer keeps refusing the connection.
	repeatDelay   = 5 * time.Second
	maxRetryDelay = time.Minute
)

// Deps holds the Keeper's dependencies on the rest of pgproxy.
type Deps struct {
	Self string // name of this host in the ownership record
	// Record returns the part of the cluster state that says which host owns the disk and which disks are up
	// to date. It also returns the epoch of that state.
	Record func() (diskowner.Disk, uint64)
	// Changed returns a channel that is closed at the next change of the record.
	Changed func() <-chan struct{}
	// Split reports whether the leader has detected a split brain, in which each disk has writes that the
	// other lacks.
	Split func() bool
	// Switchover returns the ID of a switchover that is about to stop the server on this host, or 0. The Keeper
	// calls Users once for each. Both may be nil.
	Switchover func() uint64
	Users      func(ctx context.Context) (string, error)

	Look func(ctx context.Context) (Look, error)
	// AwaitUnfence blocks until DRBD calls its unfence-peer handler. It may also return earlier, so the
	// Keeper treats it only as a reason to inspect the disk.
	AwaitUnfence func(ctx context.Context) error
	// Do asks the Service to execute a step. alone permits a promotion without the peer. It is set only after
	// a majority of the members has recorded that the peer's disk no longer receives writes.
	Do func(ctx context.Context, action Action, alone bool) error
	// Rely records in the cluster state that writes reach only the disk of the named host, and returns when a
	// majority has stored that. Each call must create a new Raft log entry.
	Rely func(ctx context.Context, term uint64, on string) error
	// Rejoin records in the cluster state that both disks are up to date again. seen is the epoch of this
	// member's cluster state at the time when it observed the disks in sync.
	Rejoin func(ctx context.Context, term, seen uint64) error

	Logger *slog.Logger
}

// Report is the state of the local disk as last observed by a Keeper.
type Report struct {
	Look
	Term    uint64 `json:"term"`              // ownership term in the cluster state when the disk was inspected
	Trouble string `json:"trouble,omitempty"` // problem that needs an operator's attention, or ""
}

// Usable reports whether host, which produced r, owns the disk and has mounted it.
func (r Report) Usable(record diskowner.Disk, host string) bool {
	// If the local disk has failed, DRBD uses the peer's disk until the server is moved there.
	hasData := r.Disk != Diskless && r.Disk != Outdated || r.PeerDisk == UpToDate
	return record.Holder == host && record.Term == r.Term && r.Role == Primary && r.Mounted && hasData
}

// Keeper keeps the DRBD disk on this host in the state that the ownership record requires.
type Keeper struct {
	deps   Deps
	report atomic.Pointer[Report]
	users  atomic.Pointer[diskUsers]
}

// diskUsers is the result of Deps.Users at the beginning of a switchover.
type diskUsers struct {
	switchover uint64
	names      string
}

// NewKeeper returns a Keeper. The Keeper does nothing until Run is called.
func NewKeeper(deps Deps) *Keeper {
	k := &Keeper{deps: deps}
	k.report.Store(&Report{Trouble: "the DRBD disk has not been inspected yet"})
	return k
}

// Report returns the last observed state of the disk.
func (k *Keeper) Report() Report { return *k.report.Load() }

// Usable reports whether this host owns the disk and has mounted it, so that the server may run on it.
func (k *Keeper) Usable() bool {
	record, _ := k.deps.Record()
	return k.Report().Usable(record, k.deps.Self)
}

// Users lists the processes that would keep the disk from being unmounted in the given switchover. checked is false
// if the Keeper has not looked for them yet.
func (k *Keeper) Users(switchover uint64) (names string, checked bool) {
	if u := k.users.Load(); u != nil && u.switchover == switchover {
		return u.names, true
	}
	return "", false
}

// checkUsers looks for other users of the disk when a switchover begins. That is too expensive for every inspection.
func (k *Keeper) checkUsers(ctx context.Context) {
	if k.deps.Switchover == nil {
		return
	}
	id := k.deps.Switchover()
	if _, checked := k.Users(id); id == 0 || checked {
		return
	}
	names, err := k.deps.Users(ctx)
	if err != nil {
		k.deps.Logger.Warn("the switchover continues without a check for other processes that use the DRBD disk", "err", err)
	}
	k.users.Store(&diskUsers{id, names})
}

// attempt is the result of the last step with a given action.
type attempt struct {
	term    uint64
	err     string
	count   int // number of consecutive failures
	retryAt time.Time
}

// keeperLoop holds the state that only the goroutine of Keeper.Run accesses.
type keeperLoop struct {
	*Keeper
	since   time.Time // when the current ownership term was first seen
	term    uint64    // current term of the ownership record
	tried   map[Action]attempt
	running []Action
	done    chan outcome
}

type outcome struct {
	action Action
	term   uint64
	err    error
}

// Run manages the disk until ctx ends. It leaves the disk in its current state when it returns.
func (k *Keeper) Run(ctx context.Context) error {
	r := &keeperLoop{Keeper: k, tried: make(map[Action]attempt), done: make(chan outcome)}
	defer func() {
		for len(r.running) > 0 {
			r.stepEnded(<-r.done)
		}
	}()
	unfenced := make(chan struct{}, 1)
	var listener sync.WaitGroup
	defer listener.Wait()
	listener.Go(func() { k.listen(ctx, unfenced) })
	for {
		// Get the channel before reading Record, so that no change is missed.
		changed := k.deps.Changed()
		k.checkUsers(ctx)
		r.advance(ctx)
		tick := time.NewTimer(inspectInterval)
		select {
		case <-ctx.Done():
			tick.Stop()
			return nil
		case <-changed:
		case <-unfenced:
		case <-tick.C:
		case o := <-r.done:
			r.stepEnded(o)
		}
		tick.Stop()
	}
}

// listen forwards the calls of DRBD's unfence-peer handler to unfenced. A missed call delays the next
// inspection by at most inspectInterval.
func (k *Keeper) listen(ctx context.Context, unfenced chan<- struct{}) {
	for ctx.Err() == nil {
		// Ignore the error, because the next inspection reports a failure of the Service.
		if k.deps.AwaitUnfence(ctx) != nil {
			sleep.For(ctx, inspectInterval)
			continue
		}
		select {
		case unfenced <- struct{}{}:
		default:
		}
	}
}

// advance inspects the disk, publishes a report and starts the next step.
func (r *keeperLoop) advance(ctx context.Context) {
	// Read the record first, so that the inspection is at least as recent as the record.
	record, epoch := r.deps.Record()
	look, err := r.deps.Look(ctx)
	if err != nil {
		// Keep reporting the last known state of the disk. An inspection can fail on a busy host, and that
		// must not stop the server.
		report := r.Report()
		report.Trouble = err.Error()
		r.publish(report)
		return
	}
	if last := r.Report(); look.Connection != Connected && len(look.Generations) == 0 {
		// The inspection does not read the data generations while the host tries to connect. Keep the
		// previous values, because its data has not changed.
		look.Generations, look.Ahead = last.Generations, last.Ahead
	}
	v := r.view(record, look)
	step := Next(v)
	report := Report{Look: look, Term: record.Term, Trouble: cmp.Or(step.Trouble, look.Unsafe, look.Unchecked)}
	last, tried := r.tried[step.Action]
	tried = tried && last.term == record.Term
	if tried && last.err != "" {
		report.Trouble = fmt.Sprintf("%s: %s", step.Action, last.err)
	}
	r.publish(report)
	if step.Action == None || tried && time.Now().Before(last.retryAt) || len(r.running) > 0 && (step.Action != Abandon || slices.Contains(r.running, Abandon)) {
		return
	}
	if last.err == "" {
		r.deps.Logger.Info("disk: "+string(step.Action), "why", step.Why, "term", record.Term)
	}
	r.running = append(r.running, step.Action)
	go func() {
		r.done <- outcome{step.Action, record.Term, r.deps.Take(ctx, look, step.Action, record, epoch)}
	}()
}

func (r *keeperLoop) view(record diskowner.Disk, look Look) View {
	v := ViewOf(record, r.deps.Self, look)
	v.Split = r.deps.Split()
	if r.term != record.Term {
		r.term, r.since = record.Term, time.Now()
	}
	v.Waited = time.Since(r.since) >= GiveUpWait
	return v
}

// ViewOf returns the View of host, given the ownership record and an inspection of its disk.
func ViewOf(record diskowner.Disk, host string, look Look) View {
	return View{
		Look: look, Order: orderOf(record, host), Accepted: record.Accepted == host,
		Own: slices.Contains(record.Current, host), Peer: slices.Contains(record.Current, record.Other(host)),
	}
}

// orderOf returns what host has to do with the disk according to record: hold it, give it up, or leave it
// alone.
func orderOf(record diskowner.Disk, host string) Order {
	switch {
	case record.Holder == host:
		return Hold
	case record.Holder == "" && !record.Aside(), !slices.Contains(record.Hosts, host):
		// Change nothing if no owner is known, or if the record does not list this host. An unlisted host may
		// be the owner under another name.
		return Leave
	}
	return GiveUp
}

func (r *keeperLoop) publish(now Report) {
	if before := r.report.Swap(&now); now.Trouble != "" && before.Trouble != now.Trouble {
		r.deps.Logger.Warn("disk", "trouble", now.Trouble, "term", now.Term)
	}
}

func (r *keeperLoop) stepEnded(o outcome) {
	r.running = slices.DeleteFunc(r.running, func(a Action) bool { return a == o.action })
	t := r.tried[o.action]
	if t.term != o.term {
		t = attempt{term: o.term}
	}
	wait := repeatDelay
	if t.err = ""; o.err != nil {
		t.err = o.err.Error()
		wait = min(time.Second<<min(t.count, 6), maxRetryDelay)
		t.count++
	} else if t.count = 0; o.action != Adjust && o.action != Renew {
		wait = 0
	}
	t.retryAt = time.Now().Add(wait)
	r.tried[o.action] = t
}

// Take executes action, either by changing the cluster state or through the Service. l and record are the
// state of the disk and its ownership from which the action was chosen. seen is the epoch of the cluster
// state that record came from.
func (d Deps) Take(ctx context.Context, l Look, action Action, record diskowner.Disk, seen uint64) error {
	term := record.Term
	switch action {
	case GoAlone:
		if err := d.Rely(ctx, term, d.Self); err != nil {
			return fmt.Errorf("record that the peer's disk is out of date: %w", err)
		}
		if l.Role == Primary {
			return d.Do(ctx, Resume, false)
		}
		return d.Do(ctx, Promote, true)
	case Rely:
		return d.Rely(ctx, term, record.Other(d.Self))
	case Rejoin:
		return d.Rejoin(ctx, term, seen)
	case None, Adjust, Promote, Mount, Unmount, Demote, Cut, Abandon, Renew, Resume:
	}
	return d.Do(ctx, action, false)
}
