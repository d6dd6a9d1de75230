package member

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

const (
	// interfaceInterval is the time between two inspections of the network interfaces.
	interfaceInterval = time.Second
	// resolveInterval is how long the addresses of this host's configured names are cached.
	resolveInterval = time.Minute
)

// interfaceWatch finds the network interfaces of this host that pgproxy depends on, and that are missing, have no
// carrier or do not reach their gateway.
type interfaceWatch struct {
	faults  atomic.Pointer[[]cluster.InterfaceFault]
	missing atomic.Pointer[[]cluster.AddressFault]

	// Only the goroutine that calls run uses the remaining fields.
	since      map[cluster.InterfaceFault]time.Time // the For field of each key is zero
	resolved   map[string][]netip.Addr              // by host name
	resolvedAt time.Time
}

// current returns the faults that the last inspection found.
func (w *interfaceWatch) current() []cluster.InterfaceFault {
	if faults := w.faults.Load(); faults != nil {
		return *faults
	}
	return nil
}

// currentlyMissing returns a fault for each interface of a virtual IP that did not exist at the last inspection.
func (w *interfaceWatch) currentlyMissing() []cluster.AddressFault {
	if missing := w.missing.Load(); missing != nil {
		return *missing
	}
	return nil
}

// watchInterfaces inspects the network interfaces until ctx ends.
func (m *member) watchInterfaces(ctx context.Context) error {
	tick := time.NewTicker(interfaceInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		found := virtualIPFaults(m.addresses.Links())
		for _, name := range withoutCarrier(m.interfaces.resolve(ctx, ownAddresses(m.running().Config))) {
			found = append(found, cluster.InterfaceFault{Interface: name})
		}
		m.interfaces.record(found, m.addresses.LacksInterface, time.Now())
	}
}

// record publishes the faults, without duplicates, and with the time for which each has lasted. lacks reports
// whether an interface does not exist.
func (w *interfaceWatch) record(found []cluster.InterfaceFault, lacks func(name string) bool, now time.Time) {
	var faults []cluster.InterfaceFault
	var missing []cluster.AddressFault
	since := map[cluster.InterfaceFault]time.Time{}
	for _, f := range found {
		if _, again := since[f]; again {
			continue
		}
		began, known := w.since[f]
		if !known {
			began = now
		}
		since[f] = began
		f.For = now.Sub(began)
		if lacks(f.Interface) {
			missing = append(missing, cluster.AddressFault{Kind: diagnosis.NoInterface, Detail: "there is no interface " + f.Interface, For: f.For})
		} else {
			faults = append(faults, f)
		}
	}
	w.since = since
	w.faults.Store(&faults)
	w.missing.Store(&missing)
}

// virtualIPFaults returns the faults of the interfaces of the virtual IPs. links has an entry for each of cfgs.
func virtualIPFaults(cfgs []vip.Config, links []cluster.Link) (found []cluster.InterfaceFault) {
	for i, l := range links {
		switch c := cfgs[i]; {
		case c.Interface == "":
		case !l.Carrier:
			found = append(found, cluster.InterfaceFault{Interface: c.Interface})
		case !l.Gateway:
			found = append(found, cluster.InterfaceFault{Interface: c.Interface, Gateways: strings.Join(c.Check, " or ")})
		}
	}
	return found
}

// ownAddresses returns the addresses of this member and of its server, as host:port.
func ownAddresses(cfg *configs.Config) (all []string) {
	if own := cfg.Member(); own != nil {
		all = own.Addresses()
	}
	for _, b := range cfg.Backends {
		if b.Agent == cfg.Name {
			all = append(all, b.Address, b.ReplicationAddress)
		}
	}
	return all
}

// resolve returns the IP addresses of the hosts in addresses. A name keeps its last addresses if it cannot be
// resolved, because the name server may be behind the interface that has failed.
func (w *interfaceWatch) resolve(ctx context.Context, addresses []string) (all []netip.Addr) {
	ctx, cancel := context.WithTimeout(ctx, interfaceInterval)
	defer cancel()
	due := time.Since(w.resolvedAt) >= resolveInterval
	if due {
		w.resolvedAt = time.Now()
	}
	if w.resolved == nil {
		w.resolved = map[string][]netip.Addr{}
	}
	for _, address := range addresses {
		host, _, err := net.SplitHostPort(address)
		if err != nil || strings.HasPrefix(host, "/") {
			continue
		}
		if last, known := w.resolved[host]; due || !known {
			found, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
			if err != nil {
				found = last
			}
			w.resolved[host] = found
		}
		all = append(all, w.resolved[host]...)
	}
	return all
}

// withoutCarrier returns the names of the interfaces that have one of the addresses and no carrier. It returns
// nil if the kernel cannot be queried.
func withoutCarrier(addresses []netip.Addr) (names []string) {
	all, _ := net.Interfaces()
	for _, i := range all {
		if i.Flags&net.FlagRunning != 0 {
			continue
		}
		assigned, _ := i.Addrs()
		if slices.ContainsFunc(assigned, func(a net.Addr) bool {
			p, err := netip.ParsePrefix(a.String())
			return err == nil && slices.ContainsFunc(addresses, func(own netip.Addr) bool { return own.Unmap().WithZone("") == p.Addr() })
		}) {
			names = append(names, i.Name)
		}
	}
	return names
}
