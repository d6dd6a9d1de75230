package watchdog

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/notify"
)

// A link is the way from this member to one address of another member. Losing a link must not cost an election
// or a lease while another link to that member works. TCP and Raft notice a lost link far too late for that, so
// links compares the links of a member with each other:
//
//  1. Every link is checked five times per heartbeat timeout if its member has several.
//  2. A link is overtaken if its check is unanswered, while a later check on another link has been answered.
//     A member that is slow or stopped delays all its links alike, so none of them is overtaken.
//  3. The connections on an overtaken link are aborted, and their requests are repeated on another link.
//     Requests that must not be repeated get linkTimeout to complete, because one lost packet is enough for
//     a link to be overtaken.
//
// No safety rule depends on the links. They choose the network for a message, and distinguish the end of a
// member's process from a silence.

// linkTimeout is how long a link may leave a check unanswered before it counts as down.
const linkTimeout = time.Second

// link is the state of one link. links.mu guards the fields below stop.
type link struct {
	member, address string
	// repeatable has the connections whose requests may be sent twice, and unrepeatable has the others.
	repeatable, unrepeatable connSet
	responded                notify.Notifier    // signals each response to a ping
	stop                     context.CancelFunc // ends the checks; nil while they are not running

	// retired is true if a reload has removed the address. The link stays in use until a current link of the
	// member responds, so that a mistyped address disconnects no member.
	retired      bool
	worked       bool      // the link has responded at least once
	overtaken    bool      // see rule 2
	waitingSince time.Time // start of the oldest unanswered check; zero if the last check was answered
	fault        string    // reason why the last check failed
	loggedDown   bool
	closed       bool // the member's host has closed a connection since the last response
	ended        bool // see cluster.MemberLink.Ended

	failedAt time.Time // when a check last failed
	// packets follows the large exchanges, and connections the attempts to connect.
	packets, connections cluster.BlockageWatch
	attempts
}

// down reports whether the link has left its checks unanswered for linkTimeout.
func (k *link) down(now time.Time) bool {
	return !k.waitingSince.IsZero() && now.Sub(k.waitingSince) >= linkTimeout
}

// links tracks the links to all other configured members.
type links struct {
	self      string
	heartbeat time.Duration
	log       *slog.Logger
	// closeIdle closes the connections for unrepeatable requests that are not in use.
	closeIdle func()
	changed   notify.Notifier // signals a reload

	mu struct {
		sync.Mutex
		all []*link // in the order of the configuration file, followed by the retired links
		// checkedAt is the latest attempts.checkedAt of all links.
		checkedAt time.Time
	}
}

// configure sets the members whose links are tracked. It keeps the state of the links that remain.
func (ls *links) configure(members []Member) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	old := ls.mu.all
	ls.mu.all = nil
	for _, m := range members {
		if m.Name == ls.self {
			continue
		}
		for _, address := range m.Addresses() {
			k := &link{member: m.Name, address: address}
			if i := slices.IndexFunc(old, func(o *link) bool { return o.member == m.Name && o.address == address }); i >= 0 {
				k = old[i]
				old = slices.Delete(old, i, i+1)
			}
			k.retired = false
			ls.mu.all = append(ls.mu.all, k)
		}
	}
	for _, k := range old {
		if slices.ContainsFunc(members, func(m Member) bool { return m.Name == k.member }) {
			k.retired = true
			ls.mu.all = append(ls.mu.all, k)
		} else if k.stop != nil {
			k.stop()
		}
	}
	ls.changed.Notify()
}

// to returns the links to a member in the order in which to try them.
func (ls *links) to(member string) []*link {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	var first, last []*link
	for _, k := range ls.mu.all {
		switch {
		case k.member != member:
		case k.overtaken || k.packets.Failing() || k.connections.Failing():
			last = append(last, k)
		default:
			first = append(first, k)
		}
	}
	return append(first, last...)
}

// interval returns the time between two checks of a link to the member.
func (ls *links) interval(member string) time.Duration {
	if len(ls.to(member)) > 1 {
		return ls.heartbeat / 5
	}
	return linkTimeout / 2
}

// run calls check for each link in a goroutine of its own, until ctx ends.
func (ls *links) run(ctx context.Context, check func(context.Context, *link)) {
	ls.endPauses() // A member may have started while this member's port was closed.
	var checking sync.WaitGroup
	defer func() {
		checking.Wait()
		// The next call, after a restart of Raft, must begin the checks again.
		ls.mu.Lock()
		defer ls.mu.Unlock()
		for _, k := range ls.mu.all {
			k.stop = nil
		}
	}()
	for {
		changed := ls.changed.Next()
		ls.mu.Lock()
		for _, k := range ls.mu.all {
			if k.stop == nil {
				var linkCtx context.Context
				linkCtx, k.stop = context.WithCancel(ctx)
				checking.Go(func() { check(linkCtx, k) })
			}
		}
		ls.mu.Unlock()
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// begin records the start of a check and returns its time.
func (ls *links) begin(k *link) time.Time {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	now := time.Now()
	if k.waitingSince.IsZero() {
		k.waitingSince = now
	}
	return now
}

// failed records that a check has failed, and reports whether it is the first to show that the member's process has ended.
func (ls *links) failed(k *link, err error) (justEnded bool) {
	ls.mu.Lock()
	k.closed = k.closed || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
	ended := k.closed && errors.Is(err, syscall.ECONNREFUSED)
	justEnded, k.ended = ended && !k.ended, ended
	k.fault, k.failedAt = linkFault(err), time.Now()
	k.packets.End(k.failedAt)
	k.connections.End(k.failedAt)
	announce := k.worked && !k.loggedDown && !k.retired && k.down(time.Now())
	k.loggedDown = k.loggedDown || announce
	ls.mu.Unlock()
	if announce {
		ls.log.Warn("watchdog: a link to a member is down", "to", k.member, "address", k.address, "err", err)
	}
	return justEnded
}

// answered records the response to a check that began at the given time. It aborts the connections of the
// links that this check has overtaken, and drops the member's retired links.
func (ls *links) answered(k *link, began time.Time) {
	var overtaken, down []*link
	ls.mu.Lock()
	announce := k.loggedDown
	k.worked, k.overtaken, k.waitingSince, k.fault, k.loggedDown = true, false, time.Time{}, "", false
	k.closed, k.ended, k.called = false, false, false
	ls.mu.all = slices.DeleteFunc(ls.mu.all, func(o *link) bool {
		if o.member != k.member {
			return false
		}
		// Checks of the same round begin at almost the same time, so half an interval separates the rounds.
		if !o.waitingSince.IsZero() && began.Sub(o.waitingSince) >= ls.heartbeat/10 {
			o.overtaken = true
		}
		replaced := o.retired && !k.retired
		if o.overtaken || replaced {
			overtaken = append(overtaken, o)
		}
		if o.down(began) {
			down = append(down, o)
		}
		if replaced && o.stop != nil {
			o.stop()
		}
		return replaced
	})
	ls.mu.Unlock()
	k.responded.Notify()
	for _, o := range overtaken {
		o.repeatable.abort()
		if !o.unrepeatable.empty() {
			ls.closeIdle()
		}
	}
	for _, o := range down {
		o.unrepeatable.abort()
	}
	if announce {
		ls.log.Info("watchdog: a link to a member works again", "to", k.member, "address", k.address)
	}
}

// status returns the state of each configured link.
//
// A member need not be on all networks of another member, such as a witness that has only one address. A link
// that has never worked is therefore unused, rather than down, if as many links to that member work as the
// member with fewer addresses has. own is the number of this member's addresses.
func (ls *links) status(own int) []cluster.MemberLink {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	now := time.Now()
	usable := map[string]int{} // links to each member that work, or have worked and are reported as down
	for _, k := range ls.mu.all {
		if k.worked && !k.retired {
			usable[k.member]++
		}
	}
	var all []cluster.MemberLink
	for _, k := range ls.mu.all {
		l := cluster.MemberLink{To: k.member, Address: k.address, State: cluster.LinkUp, Ended: k.ended, Blockage: k.blockage(now)}
		switch {
		case k.retired:
			continue
		case !k.worked && usable[k.member] >= own:
			l.State = cluster.LinkUnused
		case k.down(now) || !k.worked:
			l.State, l.Why = cluster.LinkDown, k.fault
			if l.Why == "" {
				l.Why = faultSilent
			}
			if !k.waitingSince.IsZero() {
				l.For = now.Sub(k.waitingSince)
			}
		}
		all = append(all, l)
	}
	return all
}

// abort closes the connections of all links.
func (ls *links) abort() {
	ls.mu.Lock()
	all := slices.Clone(ls.mu.all)
	ls.mu.Unlock()
	for _, k := range all {
		k.repeatable.abort()
		k.unrepeatable.abort()
	}
}
