package member

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/watchdog"
)

// This file decides which addresses are in the networks of the members, which the built-in rules and the status port admit.

// networksInterval is how often the host's interfaces are read.
const networksInterval = time.Second

// hostNetworks tracks the networks of this host.
type hostNetworks struct {
	all     atomic.Pointer[[]netip.Prefix] // sorted
	devices map[string][]netip.Prefix      // only the caller of update uses it
}

// A device is a network interface with its addresses.
type device struct {
	name      string
	running   bool
	addresses []netip.Prefix
}

func readDevices() (all []device, err error) {
	interfaces, err := net.Interfaces()
	for _, i := range interfaces {
		addresses, failed := i.Addrs()
		d := device{name: i.Name, running: i.Flags&net.FlagRunning != 0}
		for _, a := range addresses {
			if p, err := netip.ParsePrefix(a.String()); err == nil {
				d.addresses = append(d.addresses, p)
			}
		}
		all, err = append(all, d), errors.Join(err, failed)
	}
	return all, err
}

// update replaces the networks. An interface without a carrier keeps the addresses that it has lost, because its clients
// then need another member. The virtual IPs count wherever they are, so that their moves change nothing.
func (h *hostNetworks) update(devices []device, cfg *configs.Config) {
	var all []netip.Prefix
	next := make(map[string][]netip.Prefix)
	for _, d := range devices {
		if next[d.name] = d.addresses; !d.running && len(d.addresses) < len(h.devices[d.name]) {
			next[d.name] = h.devices[d.name]
		}
		for _, p := range next[d.name] {
			all = append(all, p.Masked())
		}
	}
	for _, v := range cfg.VIP {
		if p, err := netip.ParsePrefix(v.Address); err == nil && !cfg.Witness() {
			all = append(all, p.Masked())
		}
	}
	slices.SortFunc(all, netip.Prefix.Compare)
	h.devices = next
	h.all.Store(new(slices.Compact(all)))
}

// current returns the networks, including the loopback and link-local ones. The caller must not modify them.
func (h *hostNetworks) current() []netip.Prefix {
	if all := h.all.Load(); all != nil {
		return *all
	}
	return nil
}

// routable returns the networks from which a client could reach another member.
func (h *hostNetworks) routable() []netip.Prefix {
	all := slices.DeleteFunc(slices.Clone(h.current()), func(p netip.Prefix) bool { return !p.Addr().IsGlobalUnicast() })
	return all[:min(len(all), cluster.MaxNetworks)]
}

func contains(networks []netip.Prefix, addr netip.Addr) bool {
	addr = addr.Unmap().WithZone("")
	return slices.ContainsFunc(networks, func(n netip.Prefix) bool { return n.Contains(addr) })
}

// inMemberNetwork reports whether an address is in a network of a member's host. A member counts while it is down, and
// after a takeover without it, because its clients then come to the others.
func inMemberNetwork(cfg *configs.Config, state *cluster.State, addr netip.Addr) bool {
	for name, networks := range state.Networks {
		if name == cfg.Name || cfg.Watchdog == nil || !contains(networks, addr) {
			continue
		}
		listed := slices.ContainsFunc(cfg.Watchdog.Members, func(m watchdog.Member) bool { return m.Name == name })
		if h := state.Host(name); !h.Removed && (listed || h.Name != "") {
			return true
		}
	}
	return false
}

// isNearby reports whether an address is in a network of this host or of another member. It does not block.
func (m *member) isNearby(addr netip.Addr) bool {
	return contains(m.networks.current(), addr) || inMemberNetwork(m.running().Config, m.main.watchdog.LastKnownState(), addr)
}

// isNearby implements proxy.Deps.Nearby.
func (s *stack) isNearby(addr netip.Addr) bool {
	earlier, listed := s.member.earlierAccess.Load(), s.running.Load().Auth.Networks
	// A login that began before the shared value arrived still has the rules without it.
	return s.member.isNearby(addr) || earlier && listed == "" || listed == "all"
}

// mayReadStatus reports whether the status port answers an address without the token.
func (m *member) mayReadStatus(addr netip.Addr) bool {
	earlier := m.earlierAccess.Load()                      // Read it first, because it ends only after the configuration has changed.
	listed, _ := m.running().Metrics.Networks.ParseOrAll() // the running configuration is valid
	return m.isNearby(addr) || contains(listed, addr) || earlier && len(listed) == 0
}

// readNetworks updates the networks of this host. After an error, the previous ones remain.
func (m *member) readNetworks() {
	if devices, err := readDevices(); err == nil {
		m.networks.update(devices, m.running().Config)
	}
}

// watchNetworks calls readNetworks until ctx is canceled. Unlike publishNetworks, it never waits for the leader.
func (m *member) watchNetworks(ctx context.Context) error {
	for tick := time.Tick(networksInterval); ; m.readNetworks() {
		select {
		case <-ctx.Done():
			return nil
		case <-tick:
		}
	}
}

// publishNetworks keeps this host's networks in the cluster state, until ctx is canceled.
func (m *member) publishNetworks(ctx context.Context) error {
	var lastFailure string
	return m.onHostChange(ctx, func() {
		state := m.main.watchdog.State()
		c := cluster.Command{Kind: cluster.KindNetworks, Member: m.cfg.Name}
		if m.cfg.Watchdog != nil {
			c.Networks = m.networks.routable()
		} else if !m.earlierAccess.Load() {
			return
		}
		if !time.Now().Before(m.main.watchdog.LeaseEnd()) {
			return
		}
		recorded, err := m.keepEarlierAccess(ctx, state)
		if recorded && !state.HasNetworks(c.Member, c.Networks) {
			err = m.main.propose(ctx, c)
		}
		if err != nil && ctx.Err() == nil && err.Error() != lastFailure {
			lastFailure = err.Error()
			m.main.log.Warn("cannot record the admitted networks in the cluster state; retrying", "err", err)
		}
	})
}
