package vip

import (
	"context"
	"errors"
	"net/netip"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

const (
	// answersEvery and answersAtOnce bound the answers to others who claim the address: ten claims of
	// two packets each, then one packet a second. RFC 5227 section 2.4 allows one in ten seconds, in
	// which the stranger would have all clients. Two clusters with one address must not answer each
	// other without an end.
	defendEvery = time.Second
	defendBurst = 20
)

// guard hears who claims one address, as long as Run goes on, and answers strangers at once while this host
// holds it: whoever has heard the claim then comes back before his connection notices. Its goroutine
// owns the socket.
type guard struct {
	holder        *Holder
	cfg           *Config
	addr          netip.Addr
	failures      failureLog
	defendLimiter *rate.Limiter

	holds atomic.Bool // this host has the address; the keeper says so
	// memberHadIt: a member has had the address, so no stranger gets it any more.
	memberHadIt atomic.Bool
	// strangers are hosts that are no members and claim the address, for the keeper.
	foreignClaims chan string
	// members tells the keeper that another member's host claims it.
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

// run listens until ctx ends.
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
			if !errors.Is(err, errPrivileges) { // Run has said so
				g.failures.failed("listen for others who claim the address", err)
			}
			sleep(ctx, retryEvery)
		}
	}
}

// listen does so on one interface, until any has changed.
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
			continue // it may be one
		}
		select {
		case g.foreignClaims <- owner.String():
		default:
		}
	}
}
