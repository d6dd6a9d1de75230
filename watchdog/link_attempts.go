package watchdog

import (
	"context"
	"errors"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/network/dialfault"
	"github.com/pgproxy/pgproxy/internal/network/hostnames"
)

// A firewall may limit the attempts to connect. "ufw limit" rejects the sixth in 30 s and counts the rejected ones too, so
// a member that kept trying would lock itself out for good. These rules ration the attempts on each link:
//
//  1. Every attempt shows whether new connections pass. The check of the path connects only after timing.ConnectInterval
//     without one, if it needs a connection, or if another port of that host fails. It makes at most three attempts
//     in 30 s, unless the link is lost and returns.
//  2. After a refusal, Raft, the calls and the pings share one attempt in each timing.ConnectInterval. The others get the
//     same error without a packet. A refused check of the path delays none of them.
//  3. Rule 2 waits for refusalPatience, so that a firewall's reload costs no more than its own duration. It does not wait
//     if the member's process has ended or has never responded.
//  4. A member connects to the others when it starts. That ends the pause of rule 2 at once.
//  5. A silent link is retried without a pause, because those attempts reach no firewall.
//  6. A takeover and a raise of the format level never rely on an earlier refusal.

const (
	refusalPatience = 5 * time.Second
	// confirmAfter is the age at which a new connection tests a blockage again, well before a host loses a role for it.
	confirmAfter = 4 * time.Second
)

// attempts describes the attempts to connect on one link.
type attempts struct {
	checkedAt   time.Time // start of the last attempt of checkPath
	repeatedAt  time.Time // start of the last such attempt that came before its turn
	suspectedAt time.Time // when another port of the member's host was last seen to admit no connection
	dialedAt    time.Time // start of the last other attempt

	refusal      error // the error of the last attempt if it was turned away, or nil
	refusedSince time.Time
	// returns counts the events of rule 4, and refusedReturn is its value at the start of the refused attempt.
	returns, refusedReturn int
	called                 bool // the member has connected since the last response to a ping
}

// dialAddress opens a TCP connection, regardless of the rules above.
func (w *Watchdog) dialAddress(ctx context.Context, address string) (net.Conn, error) {
	return w.deps.Names.Dial(ctx, address, hostnames.Member, w.dialer)
}

// dialLink opens a TCP connection to an address of a member, unless rule 2 applies.
func (w *Watchdog) dialLink(ctx context.Context, address string) (net.Conn, error) {
	k := w.links.at(address)
	if k == nil {
		return w.dialAddress(ctx, address)
	}
	// A member that may continue without its partner needs current evidence about it (S12).
	n, began := w.node.Load(), time.Now()
	returns, err := w.links.beginDial(k, n != nil && w.TakesOver() && w.mayActAlone(n))
	if err != nil {
		return nil, err
	}
	conn, err := w.dialAddress(ctx, address)
	w.links.dialed(k, err, began, returns)
	return conn, err
}

// at returns the link to an address, or nil.
func (ls *links) at(address string) *link {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if i := slices.IndexFunc(ls.mu.all, func(k *link) bool { return k.address == address }); i >= 0 {
		return ls.mu.all[i]
	}
	return nil
}

// paused reports whether rule 2 forbids an attempt.
func (k *link) paused(now time.Time) bool {
	if k.refusal == nil || k.returns != k.refusedReturn || now.Sub(k.dialedAt) >= timing.ConnectInterval {
		return false
	}
	lasting := now.Sub(k.refusedSince) >= refusalPatience
	if !errors.Is(k.refusal, syscall.ECONNREFUSED) {
		return lasting && k.steadySince(k.refusedSince)
	}
	longDown := !k.waitingSince.IsZero() && now.Sub(k.waitingSince) >= refusalPatience
	return lasting || longDown || k.closed || !k.worked
}

// beginDial records the start of an attempt, and returns the argument for dialed. It returns the last refusal instead
// if the link is paused and the attempt is not urgent.
func (ls *links) beginDial(k *link, urgent bool) (returns int, refusal error) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if !urgent && k.paused(time.Now()) {
		return 0, k.refusal
	}
	k.dialedAt = time.Now()
	return k.returns, nil
}

// dialed records the result of an attempt that beginDial has allowed.
func (ls *links) dialed(k *link, err error, began time.Time, returns int) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	switch blocked := k.noteDial(err, began); {
	case blocked || errors.Is(err, syscall.ECONNREFUSED):
		if k.refusal == nil {
			k.refusedSince = began
		}
		k.refusal, k.refusedReturn = err, returns
	case !errors.Is(err, context.Canceled):
		k.refusal = nil
	}
}

// checkDialed records the result of an attempt that beginCheck has allowed.
func (ls *links) checkDialed(k *link, err error, began time.Time) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	k.noteDial(err, began)
}

// noteDial records whether new connections pass, and reports whether the attempt was blocked while the pings passed.
func (k *link) noteDial(err error, began time.Time) (blocked bool) {
	if err == nil {
		k.refusal = nil
		k.connections.End(time.Now())
	} else if of := dialfault.Of(err); of != "" && k.steadySince(began) {
		k.connections.Failed(of, began)
		return true
	}
	return false
}

// beginCheck reports whether checkPath may open a connection now (rule 1), and records the attempt if so. connected is
// true if it has one.
func (ls *links) beginCheck(k *link, connected bool) bool {
	const interval = timing.ConnectInterval
	ls.mu.Lock()
	defer ls.mu.Unlock()
	now := time.Now()
	b, idle := k.blockage(now), min(now.Sub(k.checkedAt), now.Sub(k.dialedAt))
	returned := !k.failedAt.Before(k.checkedAt)
	needsConn := (!connected || k.packets.Failing()) && now.Sub(k.checkedAt) >= interval
	// The links take turns, so that a host that cannot connect at all finds that out sooner.
	hasTurn := idle >= interval && now.Sub(ls.mu.checkedAt) >= interval/time.Duration(max(len(ls.mu.all), 1)) || idle >= interval*3/2
	unconfirmed := b.Lasted(confirmAfter) && b.For < interval
	suspected := now.Sub(k.suspectedAt) < timing.PathCheckInterval && !k.connections.Failing()
	switch {
	case k.paused(now):
		return false
	case returned || needsConn || hasTurn:
	case (!connected || unconfirmed || suspected) && now.Sub(k.repeatedAt) >= 2*interval:
		k.repeatedAt = now
	default:
		return false
	}
	k.checkedAt, ls.mu.checkedAt = now, now
	return true
}

// suspectHosts brings forward the checks of the hosts whose virtual IP or server admits no connection according to r. The
// leader would otherwise give a virtual IP back to such a host before the checks have had their turn.
func (w *Watchdog) suspectHosts(r *cluster.Report) {
	var hosts []string
	for _, u := range r.Unreached {
		hosts = append(hosts, u.Holder)
	}
	for _, b := range w.State().Backends {
		if r.ConnectionsTo(&b).Lasted(0) {
			hosts = append(hosts, b.Agent)
		}
	}
	w.links.mu.Lock()
	defer w.links.mu.Unlock()
	for _, k := range w.links.mu.all {
		if slices.Contains(hosts, k.member) {
			k.suspectedAt = time.Now()
		}
	}
}

// calledBy applies rule 4 to a member that has opened a connection. A link whose pings pass shows that the member has not restarted.
func (ls *links) calledBy(member string) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for _, k := range ls.mu.all {
		if k.member == member && !k.steadySince(time.Now()) {
			k.returns++
			k.called = true
		}
	}
}

// hasCalled reports whether a member has connected since one of its links last responded.
func (ls *links) hasCalled(member string) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return slices.ContainsFunc(ls.mu.all, func(k *link) bool { return k.member == member && k.called })
}

// endPauses lets each link be tried again at once.
func (ls *links) endPauses() {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for _, k := range ls.mu.all {
		k.returns++
	}
}
