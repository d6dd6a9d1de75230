package vip

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/notify"
)

// Deps holds the dependencies of a Holder. The functions must not block and must be safe for concurrent use.
type Deps struct {
	// Wanted returns the time until which this member should hold the address, which is given as in
	// Config.Address. A zero or past time means that it should not hold it. The result is compared with
	// time.Now, so it must have a monotonic clock reading.
	Wanted func(address string) time.Time
	// Kept returns until when an address that is already held stays, although Wanted has passed. It is neither announced
	// nor defended then. withoutCarrier is how long it stays on an interface that has no carrier. Kept may be nil.
	Kept func(address string) (until time.Time, withoutCarrier time.Duration)
	// Changed returns a channel that is closed when an address may have become wanted or unwanted. It need
	// not be closed when a lease is merely extended.
	Changed func() <-chan struct{}
	// Leaving is called before an address is removed because it is no longer wanted or because Run is ending.
	// It is the last chance to send data from that address, and the removal waits for it. It is also called when Wanted
	// becomes zero for an address that was removed earlier. Leaving may be nil.
	Leaving func(address string)
	// Hardware returns the MAC addresses from the members' reports. The Holder remembers every address that
	// was ever returned, so it still recognizes a dead or frozen member that a new leader does not know yet.
	Hardware func() []string

	// Given reports whether the cluster assigned the address to a member before this process started. If so,
	// the address is acquired even if a host outside the cluster claims it.
	Given func(address string) bool

	Logger     *slog.Logger
	Registerer prometheus.Registerer
}

// Holder manages a fixed list of virtual IPs.
type Holder struct {
	cfgs        []Config
	kernelAddrs []netip.Addr // addresses in cfgs, except those in hooks mode
	// virtualAddrs returns the virtual IPs that may be on this host, including those of other Holders.
	virtualAddrs func() []netip.Addr
	deps         Deps
	log          *slog.Logger
	metrics      *metrics
	ifaces       *ifaces
	hookTimeout  time.Duration // limit for an up or down command; tests raise it

	mu struct {
		sync.Mutex
		links             []cluster.Link   // status of each virtual IP, in the order of cfgs
		reachableGateways map[gateway]bool // true for each gateway that responds
		members           map[string]bool  // all MAC addresses that Deps.Hardware has ever returned
	}
	linksChanged *notify.Notifier
}

func newHolder(cfgs []Config, deps Deps, m *metrics) *Holder {
	h := &Holder{cfgs: cfgs, deps: deps, log: deps.Logger, metrics: m, ifaces: newIfaces(cfgs), linksChanged: new(notify.Notifier)}
	h.hookTimeout = hookTimeout
	h.virtualAddrs = func() []netip.Addr { return h.kernelAddrs }
	h.mu.members = make(map[string]bool)
	h.mu.reachableGateways = make(map[gateway]bool)
	for i := range cfgs {
		h.mu.links = append(h.mu.links, cluster.Link{
			Address: cfgs[i].Address, Gateway: len(cfgs[i].Check) == 0, Replication: cfgs[i].Role == RoleReplication,
		})
		if cfgs[i].Mode != ModeHooks {
			h.kernelAddrs = append(h.kernelAddrs, cfgs[i].prefix().Addr())
		}
	}
	return h
}

// Run removes addresses that an earlier process left behind, and then holds the wanted addresses until ctx
// ends. It releases all addresses before it returns. It fails if one of the addresses is configured
// permanently on this host.
func (h *Holder) Run(ctx context.Context) error {
	if len(h.cfgs) == 0 {
		<-ctx.Done()
		return nil
	}
	k, err := openKernel()
	if err != nil {
		return err
	}
	defer k.Close()
	if err := h.prepare(k); err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	start := func(run func(context.Context)) {
		g.Go(func() error {
			run(ctx)
			return nil
		})
	}
	start(func(ctx context.Context) { h.watchInterfaces(ctx, k) })
	for i := range h.cfgs {
		keep := newKeeper(h, i, k)
		start(keep.run)
		start(keep.hooks.run)
		start(keep.guard.run)
	}
	for _, gw := range h.gateways() {
		start(func(ctx context.Context) { h.probeGateway(ctx, k, gw) })
	}
	if err := g.Wait(); err != nil {
		return err
	}
	if err := k.removeLeftovers(h.kernelAddrs); err != nil && len(h.kernelAddrs) > 0 {
		h.log.Error("virtual IP: cannot remove the address at shutdown", "error", err)
	}
	return nil
}

// prepare removes leftover virtual IPs from this host, and logs missing capabilities and obstacles.
func (h *Holder) prepare(k kernel) error {
	if len(h.kernelAddrs) == 0 {
		return nil
	}
	if err := checkPrivileges(); err != nil {
		h.log.Error("this member cannot hold virtual IPs", "error", err)
	}
	var permanent *permanentError
	if err := k.removeLeftovers(h.kernelAddrs); errors.As(err, &permanent) {
		return err
	} else if err != nil {
		h.log.Error("virtual IP: cannot remove an address left by an earlier process; it expires within 2.5 s", "error", err)
	}
	for i := range h.cfgs {
		if o, found := h.cfgs[i].FindObstacle(); found {
			h.log.Warn("virtual IP: clients in its subnet may get no response from this host", "why", o.Detail)
		}
	}
	return nil
}

// Links returns this member's status for each virtual IP, such as carrier and gateway reachability, in
// configuration order.
func (h *Holder) Links() []cluster.Link {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.mu.links)
}

// LinkChanged returns a channel that is closed when the result of Links changes. To miss no change, call
// LinkChanged before Links.
func (h *Holder) LinkChanged() <-chan struct{} { return h.linksChanged.Next() }

// updateLinks applies change to the status (cluster.Link) of each virtual IP whose index matches. It notifies
// LinkChanged if any status has changed.
func (h *Holder) updateLinks(match func(i int) bool, change func(*cluster.Link)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	any := false
	for i := range h.mu.links {
		if was := h.mu.links[i]; match(i) {
			change(&h.mu.links[i])
			any = any || h.mu.links[i] != was
		}
	}
	if any {
		h.linksChanged.Notify()
	}
}

// recordInterface copies an interface's carrier state and MAC address into the status of each virtual IP on
// that interface.
func (h *Holder) recordInterface(name string, p iface) {
	h.updateLinks(func(i int) bool { return h.cfgs[i].Interface == name }, func(l *cluster.Link) {
		l.Carrier, l.Hardware = p.carrier, p.hardware
	})
}

// learnMembers adds the MAC addresses from Deps.Hardware to the set of known members.
func (h *Holder) learnMembers() {
	told := h.deps.Hardware()
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, text := range told {
		if m := hardwareAddr(text); m != nil {
			h.mu.members[m.String()] = true
		}
	}
}

// knowsMembers reports whether the MAC address of at least one member is known.
func (h *Holder) knowsMembers() bool {
	h.learnMembers()
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.mu.members) > 0
}

// isMemberHardware reports whether the MAC address belongs to a member of this cluster.
func (h *Holder) isMemberHardware(hw net.HardwareAddr) bool {
	h.learnMembers()
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.mu.members[hw.String()]
}
