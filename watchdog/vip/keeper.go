package vip

import (
	"context"
	"log/slog"
	"net/netip"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
)

const (
	// probeWait is how long to wait for a response to the ARP or neighbor discovery probe that checks whether
	// another host already uses the virtual IP (S8).
	probeWait = 100 * time.Millisecond
	// retryEvery is the delay before a failed action is retried.
	retryEvery = 200 * time.Millisecond
	// conflictRetry is how long to wait before trying to acquire the address again after a host outside the
	// cluster has answered the probe for it.
	conflictRetry = time.Second
	// conflictTTL is how long an address conflict is reported after a host outside the cluster last claimed
	// the address.
	conflictTTL = 10 * time.Second
	// refreshEvery is the interval between periodic announcements, for neighbors that missed the initial
	// ones.
	refreshEvery = 5 * time.Second
	// conflictAnnounceEvery is the interval between announcements while a host outside the cluster claims the
	// address. A probe follows each one, to check whether the conflict persists.
	conflictAnnounceEvery = time.Second
	// memberClaimDelay is how long to wait before announcing the address again after another member has
	// claimed it. The delay gives this member time to learn that the address was reassigned to that member.
	// If it was not, the claim came from the kernel of a frozen former holder and must be overridden.
	memberClaimDelay = 100 * time.Millisecond
	// formerHolderWindow is how long the former holder's kernel may still claim the address after this member
	// has acquired it. A later claim by a member comes from a new holder and is not countered, even if this
	// member's lease is still valid.
	formerHolderWindow = lifetime + time.Second
)

// announcements lists when announcements are sent, relative to acquiring the address. The early repetitions
// make up for lost packets. The later ones are needed because the kernel of a frozen former holder answers
// for the address for up to 2.5 s.
var announcements = []time.Duration{
	0, 50 * time.Millisecond, 200 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 1500 * time.Millisecond, 2 * time.Second, 2500 * time.Millisecond, 3 * time.Second, 5 * time.Second,
}

// keeper holds one virtual IP while it is wanted. Only its own goroutine accesses its fields.
type keeper struct {
	holder           *Holder
	index            int // index in Holder.cfgs
	cfg              *Config
	addr             netip.Addr
	kernel           kernel
	hooks            *hooks
	guard            *guard
	log              *slog.Logger
	failures         failureLog // errors in adding, renewing and removing the address
	announceFailures failureLog // errors in announcing the address

	held         bool
	iface        iface // interface on which the address is held
	socket       *neighborSocket
	renewed      time.Time // time just before the kernel lifetime was last set
	taken        time.Time
	announced    int       // number of announcements sent so far
	nextAnnounce time.Time // when the next announcement is due
	retryAt      time.Time // earliest time for the next attempt to acquire the address
	// lapsedLeaseEnd is the end of the lease that was current when the address last expired in the kernel for
	// lack of renewal. The address may have moved to another member since, so it is acquired again only with
	// a lease that ends later.
	lapsedLeaseEnd time.Time
	// lastConflict is when a host outside the cluster last claimed the address, or zero if there is no
	// conflict.
	lastConflict time.Time
	// pendingRemoval is the interface from which removing the address failed, or nil.
	pendingRemoval *iface
	// carrierLost is when the keeper first found the interface without a carrier, or zero while it has one.
	carrierLost time.Time
	// mayHaveClients is true from acquiring the address until Deps.Leaving was called for its reassignment.
	mayHaveClients bool
}

func newKeeper(h *Holder, i int, kern kernel) *keeper {
	cfg := &h.cfgs[i]
	log := h.log.With("address", cfg.Address, "interface", cfg.Interface)
	k := &keeper{
		holder: h, index: i, cfg: cfg, addr: cfg.prefix().Addr(), kernel: kern,
		log: log, failures: failureLog{log: log}, announceFailures: failureLog{log: log},
		guard: newGuard(h, cfg),
	}
	k.hooks = newHooks(cfg, h.hookTimeout, log, func(up bool) {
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
	k.notifyAndRelease("pgproxy stops, or a reload has changed or removed the address")
}

// step acquires, renews or releases the address as needed, and returns when it should be called again.
func (k *keeper) step(ctx context.Context, p iface) time.Time {
	now := time.Now()
	// Remember that a member has held the address, because Deps.Given reports that only until the address is
	// assigned again.
	if k.holder.deps.Given(k.cfg.Address) {
		k.guard.memberHadIt.Store(true)
	}
	until := k.holder.deps.Wanted(k.cfg.Address)
	wanted := now.Before(until)
	kept, withoutCarrier := k.kept()
	if p.carrier {
		k.carrierLost = time.Time{}
	} else if k.carrierLost.IsZero() {
		k.carrierLost = now
	}
	next := now.Add(time.Minute)
	if k.pendingRemoval != nil {
		k.remove(*k.pendingRemoval)
		next = now.Add(retryEvery)
	}
	if k.held && k.iface.index != p.index {
		k.release("the interface was removed or replaced")
	}
	if k.held && k.cfg.Mode != ModeHooks && now.Sub(k.renewed) >= staleAfter {
		k.guard.holds.Store(false)
		if !now.Before(kept) || !k.set(k.iface) {
			k.release("it was not renewed in time: this process was paused, or the kernel did not respond")
			k.lapsedLeaseEnd = until // the address may have moved to another member in the meantime
		}
	}
	if !k.lastConflict.IsZero() && now.Sub(k.lastConflict) >= conflictTTL {
		k.clearConflict()
	}
	switch {
	case !wanted && k.held && !now.Before(kept), until.IsZero() && k.mayHaveClients:
		k.notifyAndRelease("the lease ended or the address was reassigned")
		k.mayHaveClients = !until.IsZero()
	case !p.carrier && k.held && now.Sub(k.carrierLost) >= withoutCarrier:
		k.release("the interface has no carrier")
	case k.held && (!wanted || !p.carrier):
		k.guard.holds.Store(false)
		next = earlier(k.renew(now, later(until, kept)), now.Add(retryEvery))
	case !wanted || !p.carrier:
	case !k.held && !until.After(k.lapsedLeaseEnd):
		next = now.Add(retryEvery)
	case !k.held && now.Before(k.retryAt):
		next = k.retryAt
	case !k.held:
		k.acquire(ctx, p)
		return time.Now()
	default:
		if resumes := !k.guard.holds.Swap(true); (resumes || k.iface != p) && k.cfg.Mode != ModeHooks {
			k.followInterfaceChange(p)
		}
		next = k.renew(now, until)
	}
	if !k.lastConflict.IsZero() {
		next = earlier(next, k.lastConflict.Add(conflictTTL))
	}
	return next
}

// kept calls Deps.Kept if the address is held.
func (k *keeper) kept() (until time.Time, withoutCarrier time.Duration) {
	if !k.held || k.holder.deps.Kept == nil {
		return time.Time{}, 0
	}
	return k.holder.deps.Kept(k.cfg.Address)
}

// permitted reports whether the address may be on the interface now.
func (k *keeper) permitted() bool {
	kept, _ := k.kept()
	return time.Now().Before(later(k.holder.deps.Wanted(k.cfg.Address), kept))
}

// acquire tries to add the address to the interface. If no member is known to have held the address, it first
// probes the network, and backs off if a host outside the cluster already uses the address (S8). Otherwise it
// adds the address at once, and a conflict is only reported.
func (k *keeper) acquire(ctx context.Context, p iface) {
	k.retryAt = time.Now().Add(retryEvery)
	if k.cfg.Mode == ModeHooks {
		k.markHeld(p)
		return
	}
	deferAnnouncement := false // true if a lack of resources prevents the announcement for now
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
		// Fake an interface change, so that the next step opens the socket and announces the address.
		k.iface.hardware = ""
	}
	k.announceIfDue()
}

// probe sends an ARP or neighbor discovery probe for the address and reports whether the address may be
// acquired. If a member has held the address before (memberHadIt), probe does not wait for a response,
// because that member's clients are already reconnecting. It opens k.socket and leaves it open.
func (k *keeper) probe(ctx context.Context, p iface, memberHadIt bool) (free bool, err error) {
	k.closeSocket()
	if k.socket, err = openNeighborSocket(k.addr, p); err != nil {
		return false, err
	}
	if err := k.socket.sendRequest(netip.Addr{}, nil); err != nil {
		return false, err
	}
	if memberHadIt {
		// Do not wait for a response. The guard goroutine receives any response and reports the conflict.
		return true, nil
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

// set adds the address to the interface or renews its lifetime, if that is still permitted. It reports
// whether that succeeded.
func (k *keeper) set(p iface) bool {
	now := time.Now()
	if !k.permitted() {
		return false
	}
	if err := k.kernel.set(k.addr, p.index); err != nil {
		k.failures.failed("set the address", err)
		return false
	}
	k.renewed = now
	k.failures.recovered()
	// Check the lease again, because the process may have been paused or the netlink call may have been slow.
	if !k.permitted() {
		k.remove(p)
		return false
	}
	return true
}

// markHeld records that the address is held, restarts the announcement schedule and triggers the up command.
func (k *keeper) markHeld(p iface) {
	k.held, k.mayHaveClients, k.iface, k.taken = true, true, p, time.Now()
	k.announced, k.nextAnnounce = 0, k.taken
	k.log.Info("virtual IP acquired")
	k.holder.metrics.held.WithLabelValues(k.cfg.Address).Set(1)
	k.guard.holds.Store(true)
	k.guard.memberHadIt.Store(true)
	k.hooks.want(true)
	if k.cfg.Mode != ModeHooks {
		k.updateLink(func(l *cluster.Link) { l.Held = true })
	}
}

// followInterfaceChange handles a change of the interface, such as a new MAC address, or the end of a
// silence. It restarts the announcements but keeps the address, so connections survive.
func (k *keeper) followInterfaceChange(p iface) {
	k.iface = p
	k.closeSocket()
	if !k.cfg.hasNeighbors(p) {
		return
	}
	socket, err := openNeighborSocket(k.addr, p)
	if err != nil {
		k.announceFailures.failed("announce the address", err)
		// Clear the MAC address so that the next step sees a changed interface and tries to open the socket
		// again.
		k.iface.hardware = ""
		return
	}
	k.socket, k.announced, k.taken = socket, 0, time.Now()
	k.nextAnnounce = k.taken
}

// renew extends the address's lifetime and announces the address if either is due. It returns when it must be
// called again.
func (k *keeper) renew(now, until time.Time) time.Time {
	if k.cfg.Mode == ModeHooks {
		return until
	}
	renew := k.renewed.Add(renewEvery)
	if !now.Before(renew) {
		if !k.set(k.iface) {
			return earlier(now.Add(retryEvery), until) // do not announce: another member may hold the address by now
		}
		renew = k.renewed.Add(renewEvery)
	}
	next := earlier(renew, until)
	if k.socket != nil && k.guard.holds.Load() && time.Now().Before(k.holder.deps.Wanted(k.cfg.Address)) {
		k.announceIfDue()
		next = earlier(next, k.nextAnnounce)
	}
	return next
}

// announceIfDue sends an announcement if one is due, and schedules the next one.
func (k *keeper) announceIfDue() {
	now := time.Now()
	if k.socket == nil || now.Before(k.nextAnnounce) {
		return
	}
	err := k.socket.announce()
	// Follow the announcement with a probe, because a host outside the cluster that has the same address may
	// reveal itself only when probed, and earlier responses may have been lost. Unless a conflict is already
	// known, skip the probe during the initial announcements, when the former holder's kernel may still
	// respond.
	if err == nil && (!k.lastConflict.IsZero() || k.announced >= len(announcements)) {
		err = k.socket.sendRequest(netip.Addr{}, nil) // the guard goroutine receives any response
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

// recordConflict records that a host outside the cluster, with the MAC address owner, claims the virtual IP.
func (k *keeper) recordConflict(owner string) {
	now := time.Now()
	if k.lastConflict.IsZero() {
		k.log.Error("address conflict: a host outside the cluster is using the virtual IP", "hardware", owner, "held", k.held)
	}
	k.lastConflict = now
	k.holder.metrics.conflicts.WithLabelValues(k.cfg.Address).Inc()
	k.updateLink(func(l *cluster.Link) { l.Foreign = owner })
}

// clearConflict records that no host outside the cluster is known to use the virtual IP.
func (k *keeper) clearConflict() {
	if !k.lastConflict.IsZero() {
		k.log.Info("address conflict resolved: no host outside the cluster is using the virtual IP")
	}
	k.lastConflict = time.Time{}
	k.updateLink(func(l *cluster.Link) { l.Foreign = "" })
}

// notifyAndRelease releases the address. If it may have clients, it first calls Deps.Leaving, which is the
// last chance to send data from that address.
func (k *keeper) notifyAndRelease(why string) {
	if k.mayHaveClients && k.holder.deps.Leaving != nil {
		k.holder.deps.Leaving(k.cfg.Address)
	}
	k.release(why)
}

// release removes the address from the interface and triggers the down command. why is the reason that is
// logged.
func (k *keeper) release(why string) {
	if k.held {
		if k.cfg.Mode != ModeHooks {
			k.remove(k.iface)
		}
		k.log.Info("virtual IP released", "why", why)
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

// remove removes the address from the interface. If that fails, it schedules a retry.
func (k *keeper) remove(p iface) {
	k.pendingRemoval = nil
	if err := k.kernel.remove(k.addr, p.index); err != nil {
		k.failures.failed("remove the address", err)
		// Retry only until the address's lifetime is over, because the kernel then removes the address
		// itself.
		if time.Since(k.renewed) < lifetime+time.Second {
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

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}
