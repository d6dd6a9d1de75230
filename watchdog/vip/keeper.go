package vip

import (
	"context"
	"log/slog"
	"net/netip"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/exhaustion"
)

const (
	// probeWait is how long the owner of an address may take to answer (S8).
	probeWait = 100 * time.Millisecond
	// retryEvery is the pause after something could not be done.
	retryEvery = 200 * time.Millisecond
	// foreignRetry is the pause after a foreign host answered.
	conflictRetry = time.Second
	// foreignStays is how long its answer is reported.
	conflictTTL = 10 * time.Second
	// refreshEvery repeats the announcement for who missed all of them.
	refreshEvery = 5 * time.Second
	// disputeEvery repeats the announcement while a foreign host claims the address, and asks whether
	// it still does.
	conflictAnnounceEvery = time.Second
	// memberWait is how long another member's claim waits for an answer. That member may have been given the
	// address, and this one hears of it later. A claim by the kernel of a frozen member must be answered.
	memberClaimDelay = 100 * time.Millisecond
	// formerWait is for how long after the address was taken the kernel of the former holder may still claim it.
	// Later claims are those of a new holder and are not answered, though this host's lease may still run.
	formerHolderWindow = lifetime + time.Second
)

// announcements are sent that long after an address was taken: the first ones in
// case some are lost, the others because the kernel of a frozen holder answers
// requests for it up to 2.5 s more.
var announcements = []time.Duration{
	0, 50 * time.Millisecond, 200 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 1500 * time.Millisecond, 2 * time.Second, 2500 * time.Millisecond, 3 * time.Second, 5 * time.Second,
}

// keeper holds one address while it is wanted. Its goroutine owns all fields.
type keeper struct {
	holder           *Holder
	index            int // in Holder.cfgs
	cfg              *Config
	addr             netip.Addr
	kernel           kernel
	hooks            *hooks
	guard            *guard
	log              *slog.Logger
	failures         failureLog // with taking and keeping it
	announceFailures failureLog // with announcing it

	held           bool
	iface          iface // on which it is held
	socket         *neighborSocket
	renewed        time.Time // before the last call that set the kernel's lifetime
	taken          time.Time
	announced      int       // of announcements
	nextAnnounce   time.Time // when the next one is due
	retryAt        time.Time // the address is not taken before that
	lapsedLeaseEnd time.Time // the end of the lease under which the kernel has removed it; it is taken only under a newer one
	lastConflict   time.Time // when a foreign host claimed the address last; zero: none does
	pendingRemoval *iface    // where the address could not be removed
}

func newKeeper(h *Holder, i int, kern kernel) *keeper {
	cfg := &h.cfgs[i]
	log := h.log.With("address", cfg.Address, "interface", cfg.Interface)
	k := &keeper{
		holder: h, index: i, cfg: cfg, addr: cfg.prefix().Addr(), kernel: kern,
		log: log, failures: failureLog{log: log}, announceFailures: failureLog{log: log},
		guard: newGuard(h, cfg),
	}
	k.hooks = newHooks(cfg, log, func(up bool) {
		if cfg.Mode == ModeHooks {
			k.updateLink(func(l *cluster.Link) { l.Held = up })
		}
	})
	return k
}

// run holds the address while it is wanted, until ctx ends.
func (k *keeper) run(ctx context.Context) {
	defer close(k.hooks.ended)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		changed := k.holder.deps.Changed()
		p, ifaceChanged := k.holder.ifaces.get(k.cfg.Interface)
		if ctx.Err() != nil {
			break
		}
		k.holder.learnMembers()
		next := k.step(ctx, p)
		timer.Reset(time.Until(next))
		select {
		case <-ctx.Done():
		case <-changed:
		case <-ifaceChanged:
		case owner := <-k.guard.foreignClaims:
			k.recordConflict(owner)
			k.nextAnnounce = earlier(k.nextAnnounce, k.lastConflict.Add(conflictAnnounceEvery))
		case <-k.guard.memberClaims:
			if now := time.Now(); now.Sub(k.taken) < formerHolderWindow {
				k.nextAnnounce = earlier(k.nextAnnounce, now.Add(memberClaimDelay))
			}
		case <-timer.C:
		}
	}
	k.notifyAndRelease("pgproxy stops")
}

// step does what is due and returns when the next thing is.
func (k *keeper) step(ctx context.Context, p iface) time.Time {
	now := time.Now()
	if k.holder.deps.Given(k.cfg.Address) { // the state says so until the next member is given it
		k.guard.memberHadIt.Store(true)
	}
	until := k.holder.deps.Wanted(k.cfg.Address)
	wanted := now.Before(until)
	next := now.Add(time.Minute)
	if k.pendingRemoval != nil {
		k.remove(*k.pendingRemoval)
		next = now.Add(retryEvery)
	}
	if k.held && k.iface.index != p.index {
		k.release("the interface is another one")
	}
	if k.held && k.cfg.Mode != ModeHooks && now.Sub(k.renewed) >= staleAfter {
		k.release("it was not renewed in time: this process was paused, or the kernel did not answer")
		k.lapsedLeaseEnd = until // another member may have been given it meanwhile
	}
	if !k.lastConflict.IsZero() && now.Sub(k.lastConflict) >= conflictTTL {
		k.clearConflict()
	}
	switch {
	case !wanted && k.held:
		k.notifyAndRelease("it is not this member's any more")
	case !p.carrier && k.held:
		k.release("the interface has no carrier")
	case !wanted || !p.carrier:
	case !k.held && !until.After(k.lapsedLeaseEnd):
		next = now.Add(retryEvery)
	case !k.held && now.Before(k.retryAt):
		next = k.retryAt
	case !k.held:
		k.acquire(ctx, p)
		return time.Now()
	default:
		if k.iface != p && k.cfg.Mode != ModeHooks {
			k.followInterfaceChange(p)
		}
		next = k.renew(now, until)
	}
	if !k.lastConflict.IsZero() {
		next = earlier(next, k.lastConflict.Add(conflictTTL))
	}
	return next
}

// acquire takes the address. Where no member is known to have had it, a foreign host that answers for it keeps it
// (S8); else it is taken at once, and who answers is only reported.
func (k *keeper) acquire(ctx context.Context, p iface) {
	k.retryAt = time.Now().Add(retryEvery)
	if k.cfg.Mode == ModeHooks {
		k.markHeld(p)
		return
	}
	deferAnnouncement := false // nobody can be told yet
	if k.cfg.hasNeighbors(p) {
		memberHadIt := k.guard.memberHadIt.Load()
		free, err := k.probe(ctx, p, memberHadIt)
		if err != nil {
			k.failures.failed("probe for the address", err)
		}
		deferAnnouncement = memberHadIt && exhaustion.Caused(err)
		if !free && !deferAnnouncement {
			k.closeSocket()
			return
		}
	}
	if !k.set(p) {
		k.closeSocket()
		return
	}
	k.markHeld(p)
	if deferAnnouncement {
		k.iface.hardware = "" // the next step opens the socket, and announces it
	}
	k.announceIfDue()
}

// probe asks whether somebody has the address, and waits for the answer unless it is ours anyway: clients that were
// just told that the old holder leaves it are on their way. It opens the socket, which stays open.
func (k *keeper) probe(ctx context.Context, p iface, memberHadIt bool) (free bool, err error) {
	k.closeSocket()
	if k.socket, err = openNeighborSocket(k.addr, p); err != nil {
		return false, err
	}
	if err := k.socket.sendRequest(netip.Addr{}, nil); err != nil {
		return false, err
	}
	if memberHadIt {
		return true, nil // the guard hears the answer
	}
	for deadline := time.Now().Add(probeWait); ; {
		owner, err := k.socket.readClaim(ctx, deadline)
		switch {
		case err != nil || ctx.Err() != nil:
			return false, err
		case owner == nil:
			k.clearConflict()
			return true, nil
		case k.holder.isMemberHardware(owner):
			continue
		}
		k.recordConflict(owner.String())
		k.retryAt = time.Now().Add(conflictRetry)
		return false, nil
	}
}

// set gives the address its lifetime in the kernel, if it is still wanted, and
// tells whether it has it now.
func (k *keeper) set(p iface) bool {
	now := time.Now()
	if !now.Before(k.holder.deps.Wanted(k.cfg.Address)) {
		return false
	}
	if err := k.kernel.set(k.addr, p.index); err != nil {
		k.failures.failed("set the address", err)
		return false
	}
	k.renewed = now
	k.failures.recovered()
	// The process may have been paused, or the kernel busy, between the look at the
	// lease and the call.
	if !time.Now().Before(k.holder.deps.Wanted(k.cfg.Address)) {
		k.remove(p)
		return false
	}
	return true
}

// markHeld records that the address is held.
func (k *keeper) markHeld(p iface) {
	k.held, k.iface, k.taken = true, p, time.Now()
	k.announced, k.nextAnnounce = 0, k.taken
	k.log.Info("virtual address taken")
	k.holder.metrics.held.WithLabelValues(k.cfg.Address).Set(1)
	k.guard.holds.Store(true)
	k.guard.memberHadIt.Store(true)
	k.hooks.want(true)
	if k.cfg.Mode != ModeHooks {
		k.updateLink(func(l *cluster.Link) { l.Held = true })
	}
}

// move follows a change of the interface under a held address: neighbours must
// learn the new hardware address, connections go on.
func (k *keeper) followInterfaceChange(p iface) {
	k.iface = p
	k.closeSocket()
	if !k.cfg.hasNeighbors(p) {
		return
	}
	socket, err := openNeighborSocket(k.addr, p)
	if err != nil {
		k.announceFailures.failed("announce the address", err)
		k.iface.hardware = "" // not done: again at the next step
		return
	}
	k.socket, k.announced, k.taken = socket, 0, time.Now()
	k.nextAnnounce = k.taken
}

// renew extends the address's lifetime, announces it, and returns when it must be called again.
func (k *keeper) renew(now, until time.Time) time.Time {
	if k.cfg.Mode == ModeHooks {
		return until
	}
	renew := k.renewed.Add(renewEvery)
	if !now.Before(renew) {
		if !k.set(k.iface) {
			return earlier(now.Add(retryEvery), until) // unannounced: it may be another member's by now
		}
		renew = k.renewed.Add(renewEvery)
	}
	k.announceIfDue()
	next := earlier(renew, until)
	if k.socket != nil {
		next = earlier(next, k.nextAnnounce)
	}
	return next
}

// announceIfDue announces the address if that is due.
func (k *keeper) announceIfDue() {
	now := time.Now()
	if k.socket == nil || now.Before(k.nextAnnounce) {
		return
	}
	err := k.socket.announce()
	// A foreign host that has the address may say so only when it is asked, and its answer may be lost: each refresh asks. The
	// first announcements do not, since the kernel of the former holder may still answer.
	if err == nil && (!k.lastConflict.IsZero() || k.announced >= len(announcements)) {
		err = k.socket.sendRequest(netip.Addr{}, nil) // the guard hears the answer
	}
	if err != nil {
		k.announceFailures.failed("announce the address", err)
	} else {
		k.announceFailures.recovered()
	}
	if k.announced++; k.announced < len(announcements) {
		k.nextAnnounce = k.taken.Add(announcements[k.announced])
	} else {
		k.nextAnnounce = now.Add(refreshEvery)
	}
	if !k.lastConflict.IsZero() {
		k.nextAnnounce = earlier(k.nextAnnounce, now.Add(conflictAnnounceEvery))
	}
}

// conflict notes that a foreign host has the address.
func (k *keeper) recordConflict(owner string) {
	now := time.Now()
	if k.lastConflict.IsZero() {
		k.log.Error("a host that is not a member answers for the virtual address", "hardware", owner, "held", k.held)
	}
	k.lastConflict = now
	k.holder.metrics.conflicts.WithLabelValues(k.cfg.Address).Inc()
	k.updateLink(func(l *cluster.Link) { l.Foreign = owner })
}

// clearConflict records that no foreign host is known to have the address.
func (k *keeper) clearConflict() {
	if !k.lastConflict.IsZero() {
		k.log.Info("no foreign host answers for the virtual address any more")
	}
	k.lastConflict = time.Time{}
	k.updateLink(func(l *cluster.Link) { l.Foreign = "" })
}

// giveUp releases the address, after what must still be sent from it.
func (k *keeper) notifyAndRelease(why string) {
	if k.held && k.holder.deps.Leaving != nil {
		k.holder.deps.Leaving(k.cfg.Address)
	}
	k.release(why)
}

// release gives the address up.
func (k *keeper) release(why string) {
	if k.held {
		if k.cfg.Mode != ModeHooks {
			k.remove(k.iface)
		}
		k.log.Info("virtual address given up", "why", why)
	}
	k.held = false
	k.guard.holds.Store(false)
	k.holder.metrics.held.WithLabelValues(k.cfg.Address).Set(0)
	k.hooks.want(false)
	k.closeSocket()
	if k.cfg.Mode != ModeHooks {
		k.updateLink(func(l *cluster.Link) { l.Held = false })
	}
}

// remove takes the address from the interface, later if it cannot be done now.
func (k *keeper) remove(p iface) {
	k.pendingRemoval = nil
	if err := k.kernel.remove(k.addr, p.index); err != nil {
		k.failures.failed("remove the address", err)
		if time.Since(k.renewed) < lifetime+time.Second { // else the kernel has
			k.pendingRemoval = &p
		}
	}
}

func (k *keeper) closeSocket() {
	k.socket.close()
	k.socket = nil
}

func (k *keeper) updateLink(change func(*cluster.Link)) {
	k.holder.updateLinks(func(i int) bool { return i == k.index }, change)
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}
