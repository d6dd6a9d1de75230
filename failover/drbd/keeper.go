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

	"github.com/pgproxy/pgproxy/internal/diskowner"
)

const (
	inspectInterval = time.Second
	// GiveUpWait is for how long a former holder that is still connected may take to stop its server and give the disk up. Then
	// nobody answers there, and the link is cut.
	GiveUpWait = 10 * time.Second
	// repeatWait is the least time between two steps of the same kind that have done their work and are needed again, such as to
	// connect with a host that refuses.
	repeatDelay   = 5 * time.Second
	maxRetryDelay = time.Minute
)

// Deps is what a Keeper needs of the other parts.
type Deps struct {
	Self string // this host, as the record names it
	// Record returns the record as this member has applied it, and the epoch of the state that it is from.
	Record  func() (diskowner.Disk, uint64)
	Changed func() <-chan struct{} // closed at the next change of the record
	Split   func() bool            // both disks have what the other one lacks, as the leader has found

	Look func(ctx context.Context) (Look, error)
	// AwaitUnfence returns when DRBD has called its unfence-peer handler. That is only a reason to look, and it may return without one.
	AwaitUnfence func(ctx context.Context) error
	// Do has the Service carry out a step. alone: a majority has recorded that the other disk gets nothing.
	Do func(ctx context.Context, action Action, alone bool) error
	// Rely returns when a majority has recorded that writes go to one disk only. It must be a new entry each time.
	Rely func(ctx context.Context, term uint64, on string) error
	// Rejoin has it recorded that both disks have everything again. It was seen when this member had applied that epoch.
	Rejoin func(ctx context.Context, term, seen uint64) error

	Logger *slog.Logger
}

// Report is what a Keeper knows of the disk on its host.
type Report struct {
	Look
	Term    uint64 `json:"term"`              // that it goes by
	Trouble string `json:"trouble,omitempty"` // what needs somebody's attention; "" nothing
}

// Usable reports whether the host that has seen this holds the disk, and has it mounted.
func (r Report) Usable(record diskowner.Disk, host string) bool {
	// With a failed disk it works on that of the other host, until the server is moved there.
	hasData := r.Disk != Diskless && r.Disk != Outdated || r.PeerDisk == UpToDate
	return record.Holder == host && record.Term == r.Term && r.Role == Primary && r.Mounted && hasData
}

// Keeper brings the disk of its host in line with the record.
type Keeper struct {
	deps   Deps
	report atomic.Pointer[Report]
}

// NewKeeper returns a Keeper. It does nothing before Run.
func NewKeeper(deps Deps) *Keeper {
	k := &Keeper{deps: deps}
	k.report.Store(&Report{Trouble: "nobody has looked at its disk yet"})
	return k
}

// Report returns what was last seen.
func (k *Keeper) Report() Report { return *k.report.Load() }

// Usable reports whether a server may run on the disk of this host: it holds the disk, and has it mounted.
func (k *Keeper) Usable() bool {
	record, _ := k.deps.Record()
	return k.Report().Usable(record, k.deps.Self)
}

// attempt is what became of the last step of a kind.
type attempt struct {
	term    uint64
	err     string
	count   int // of failures
	retryAt time.Time
}

// keeping is what Run owns.
type keeperLoop struct {
	*Keeper
	since   time.Time // that this host is to hold the disk
	term    uint64    // since then
	tried   map[Action]attempt
	running []Action
	done    chan outcome
}

type outcome struct {
	action Action
	term   uint64
	err    error
}

// Run keeps the disk until ctx ends, and leaves it as it is then.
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
		changed := k.deps.Changed() // taken before Record is read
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

// listen passes on the calls of DRBD's unfence-peer handler. One that is missed costs lookEvery at most.
func (k *Keeper) listen(ctx context.Context, unfenced chan<- struct{}) {
	for ctx.Err() == nil {
		if k.deps.AwaitUnfence(ctx) != nil { // the next look reports what is wrong with the Service
			select {
			case <-ctx.Done():
			case <-time.After(inspectInterval):
			}
			continue
		}
		select {
		case unfenced <- struct{}{}:
		default:
		}
	}
}

// advance looks at the disk and begins the next step.
func (r *keeperLoop) advance(ctx context.Context) {
	record, epoch := r.deps.Record() // before the look: what is seen then is at least as new
	look, err := r.deps.Look(ctx)
	if err != nil {
		report := r.Report() // what nobody can look at is as it was: a busy host is no reason to end its server
		report.Trouble = err.Error()
		r.publish(report)
		return
	}
	if last := r.Report(); look.Connection != Connected && len(look.Generations) == 0 {
		look.Generations, look.Ahead = last.Generations, last.Ahead // it tries to connect, and has the same data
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

// ViewOf returns what follows for a host from the record and a look.
func ViewOf(record diskowner.Disk, host string, look Look) View {
	return View{
		Look: look, Order: orderOf(record, host), Accepted: record.Accepted == host,
		Own: slices.Contains(record.Current, host), Peer: slices.Contains(record.Current, record.Other(host)),
	}
}

// orderOf returns what the record wants of a host.
func orderOf(record diskowner.Disk, host string) Order {
	switch {
	case record.Holder == host:
		return Hold
	case record.Holder == "" && !record.Aside(), !slices.Contains(record.Hosts, host): // it may be the holder, by another name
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

// Take carries out a step that follows from a look, and from the record as it was in epoch seen.
func (d Deps) Take(ctx context.Context, l Look, action Action, record diskowner.Disk, seen uint64) error {
	term := record.Term
	switch action {
	case GoAlone:
		if err := d.Rely(ctx, term, d.Self); err != nil {
			return fmt.Errorf("record that the other disk gets nothing: %w", err)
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
