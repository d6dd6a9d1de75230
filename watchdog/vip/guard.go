package vip

import (
	"context"
	"errors"
	"net/netip"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/pgproxy/pgproxy/internal/sleep"
)

const (
	// defendEvery and defendBurst limit the announcements sent in response when a host outside the cluster
	// claims the virtual IP. The burst covers ten claims of two packets each, and after that one packet a
	// second gets a response. RFC 5227 section 2.4 allows only one defense in ten seconds, but the other host
	// would receive all client traffic during that time. A limit is still needed, so that two clusters with
	// the same address do not flood each other.
	defendEvery = time.Second
	defendBurst = 20
)

// guard listens for ARP packets or neighbor advertisements in which another host claims one virtual IP. If
// this host holds the address and the claim comes from outside the cluster, the guard announces the address
// again at once. Neighbors then switch back before their connections are affected. Only the guard's goroutine
// uses its socket.
type guard struct {
	holder        *Holder
	cfg           *Config
	addr          netip.Addr
	failures      failureLog
	defendLimiter *rate.Limiter

	holds atomic.Bool // true while this host holds the address with a lease; set by the keeper
	// memberHadIt is true if some member is known to have held the address. This member then acquires the
	// address even if a host outside the cluster claims it.
	memberHadIt atomic.Bool
	// foreignClaims sends the keeper the MAC address of a host outside the cluster that claims the virtual
	// IP. Claims are dropped while the channel is full.
	foreignClaims chan string
	// memberClaims notifies the keeper that another member claims the address.
	memberClaims chan struct{}
}

func newGuard(h *Holder, cfg *Config) *guard {
	return &guard{
		holder: h, cfg: cfg, addr: cfg.prefix().Addr(),
		failures:      failureLog{log: h.log.With("address", cfg.Address, "interface", cfg.Interface)},
		defendLimiter: rate.NewLimiter(rate.Every(defendEvery), defendBurst),
		foreignClaims: make(chan string, 1),
		memberClaims:  make(chan struct{}, 1),
	}
}

// run listens for claims to the address until ctx ends.
func (g *guard) run(ctx context.Context) {
	for ctx.Err() == nil {
		p, changed := g.holder.ifaces.get(g.cfg.Interface)
		if !p.carrier || !g.cfg.hasNeighbors(p) {
			select {
			case <-ctx.Done():
			case <-changed:
			}
			continue
		}
		if err := g.listen(ctx, p, changed); err != nil {
			if !errors.Is(err, errPrivileges) { // Run has already logged missing capabilities
				g.failures.failed("listen for address conflicts", err)
			}
			sleep.For(ctx, retryEvery)
		}
	}
}

// listen handles claims that arrive on interface p, until ctx ends or changed is closed.
func (g *guard) listen(ctx context.Context, p iface, changed <-chan struct{}) error {
	socket, err := openNeighborSocket(g.addr, p)
	if err != nil {
		return err
	}
	defer socket.close()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		select {
		case <-changed:
			stop()
		case <-ctx.Done():
		}
	}()
	for {
		owner, err := socket.readClaim(ctx, time.Time{})
		if err != nil || owner == nil {
			return err
		}
		if g.holder.isMemberHardware(owner) {
			g.memberHadIt.Store(true)
			select {
			case g.memberClaims <- struct{}{}:
			default:
			}
			continue
		}
		if g.holds.Load() && g.defendLimiter.Allow() {
			if err := socket.announce(); err != nil {
				return err
			}
		}
		if !g.holder.knowsMembers() {
			// Do not report a conflict yet. The sender may be a member whose MAC address is not known yet.
			continue
		}
		select {
		case g.foreignClaims <- owner.String():
		default:
		}
	}
}
