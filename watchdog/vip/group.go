package vip

import (
	"context"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/notify"
)

// Group manages virtual IPs that a reload can add, remove and change. Each address has its own Holder, so a
// change to one address does not affect the others.
type Group struct {
	deps    Deps
	metrics *metrics

	mu struct {
		sync.Mutex
		holders []*Holder    // one for each virtual IP, in configuration order; replaced, never modified
		known   []netip.Addr // every address that has been configured since the start; only appended to
	}
	configured   notify.Notifier // notified when mu.holders changes
	linksChanged notify.Notifier
}

// NewGroup validates the configuration, which may be empty, and returns a Group. The Group does nothing until
// Run is called.
func NewGroup(cfgs []Config, deps Deps) (*Group, error) {
	if err := validate(cfgs); err != nil {
		return nil, fmt.Errorf("configure virtual IPs: %w", err)
	}
	m, err := newMetrics(deps.Registerer, cfgs)
	if err != nil {
		return nil, err
	}
	g := &Group{deps: deps, metrics: m}
	var holders []*Holder
	for _, c := range cfgs {
		holders = append(holders, g.newHolder(c))
	}
	g.use(holders)
	return g, nil
}

func (g *Group) newHolder(c Config) *Holder {
	h := newHolder([]Config{c}, g.deps, g.metrics)
	h.linksChanged, h.virtualAddrs = &g.linksChanged, g.knownAddrs
	return h
}

// addr returns the only address of a Holder that belongs to a Group.
func (h *Holder) addr() netip.Addr { return h.cfgs[0].prefix().Addr() }

func (g *Group) holders() []*Holder {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.holders
}

func (g *Group) knownAddrs() []netip.Addr {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.known
}

func (g *Group) use(holders []*Holder) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.holders = holders
	for _, h := range holders {
		if !slices.Contains(g.mu.known, h.addr()) {
			g.mu.known = append(g.mu.known, h.addr())
		}
	}
	g.configured.Notify()
	g.linksChanged.Notify()
}

// PrepareReload checks a new configuration, and returns a function that applies it and cannot fail. An address
// whose entry has changed is released with the old settings and acquired again with the new ones. Only one
// goroutine at a time may prepare and apply a configuration.
func (g *Group) PrepareReload(cfgs []Config) (use func(), err error) {
	if err := validate(cfgs); err != nil {
		return nil, err
	}
	old := g.holders()
	var next []*Holder
	for i, c := range cfgs {
		var h *Holder
		if j := slices.IndexFunc(old, func(h *Holder) bool { return h.addr() == c.prefix().Addr() }); j >= 0 {
			h = old[j]
		}
		if h == nil || !reflect.DeepEqual(h.cfgs[0], c) {
			if h, err = g.prepareHolder(c, h); err != nil {
				return nil, fmt.Errorf("vip[%d]: %w", i, err)
			}
		}
		next = append(next, h)
	}
	return func() { g.use(next) }, nil
}

// prepareHolder returns the Holder for a new or changed entry. previous is the current Holder of the address,
// or nil. The new Holder has a valid status from the start, because the leader would move the address away
// from a member that reports no carrier or no gateway.
func (g *Group) prepareHolder(c Config, previous *Holder) (*Holder, error) {
	k, err := openKernel()
	if err != nil {
		return nil, err
	}
	defer k.Close()
	h := g.newHolder(c)
	if c.Mode != ModeHooks && (previous == nil || previous.cfgs[0].Mode == ModeHooks) {
		if err := g.checkUnused(k, h.addr()); err != nil {
			return nil, err
		}
	}
	if previous != nil && previous.Links()[0].Gateway {
		h.assumeGateways()
	}
	return h, h.readIfaces(k, make(map[string]*failureLog))
}

// checkUnused returns an error if this host has addr for another purpose. A Holder would remove such an
// address, or refuse to run.
func (g *Group) checkUnused(k kernel, addr netip.Addr) error {
	all, err := k.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return fmt.Errorf("list the addresses of this host: %w", withHint(err))
	}
	for _, a := range all {
		switch {
		case fromIP(a.IP) != addr:
		case a.Flags&unix.IFA_F_PERMANENT != 0:
			return &permanentError{addr, k.name(a.LinkIndex)}
		case !slices.Contains(g.knownAddrs(), addr):
			return fmt.Errorf("%s is already an address of interface %s of this host", addr, k.name(a.LinkIndex))
		}
	}
	return nil
}

// holderRun is one call of Holder.Run.
type holderRun struct {
	holder *Holder
	stop   context.CancelFunc
	done   chan struct{}
}

// Run is like Holder.Run, and follows the changes of the configuration.
func (g *Group) Run(ctx context.Context) error {
	parts, ctx := errgroup.WithContext(ctx)
	latest := make(map[netip.Addr]*holderRun)
	for ctx.Err() == nil {
		configured := g.configured.Next()
		holders := g.holders()
		for _, r := range latest {
			if !slices.Contains(holders, r.holder) {
				r.stop()
			}
		}
		for _, h := range holders {
			if previous := latest[h.addr()]; previous == nil || previous.holder != h {
				latest[h.addr()] = g.start(ctx, parts, h, previous)
			}
		}
		select {
		case <-ctx.Done():
		case <-configured:
		}
	}
	return parts.Wait()
}

// start runs h in parts, once the previous Holder of its address, if any, has released the address.
func (g *Group) start(ctx context.Context, parts *errgroup.Group, h *Holder, previous *holderRun) *holderRun {
	ctx, stop := context.WithCancel(ctx)
	r := &holderRun{holder: h, stop: stop, done: make(chan struct{})}
	parts.Go(func() error {
		defer close(r.done)
		if previous != nil {
			<-previous.done
		}
		g.metrics.add(h.cfgs[0].Address)
		err := h.Run(ctx)
		if !slices.Contains(g.holders(), h) {
			g.metrics.remove(h.cfgs[0].Address)
		}
		return err
	})
	return r
}

// Links returns the configuration of each virtual IP and this member's status for it, in the same order.
func (g *Group) Links() (cfgs []Config, links []cluster.Link) {
	for _, h := range g.holders() {
		cfgs, links = append(cfgs, h.cfgs...), append(links, h.Links()...)
	}
	return cfgs, links
}

// LacksInterface reports whether a virtual IP has the named interface in its entry, and this host has no such interface.
func (g *Group) LacksInterface(name string) bool {
	return slices.ContainsFunc(g.holders(), func(h *Holder) bool {
		p, _ := h.ifaces.get(name)
		return h.cfgs[0].Interface == name && p.index == 0
	})
}

// LinkChanged returns a channel that is closed when the result of Links changes.
func (g *Group) LinkChanged() <-chan struct{} { return g.linksChanged.Next() }
