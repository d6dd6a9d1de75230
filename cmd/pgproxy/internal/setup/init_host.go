package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// A firstHost is the place of this host in the network.
type firstHost struct {
	name    string
	address netip.Addr
	vips    []mapping // entries of the section vip
	taken   []string  // the virtual IPs that are already addresses of this host
	allowed []netip.Prefix
}

// describeHost derives the host's name and addresses from the options, the operator's keys and the host's networks.
func (c *Init) describeHost(networks []network, given mapping) (h firstHost, err error) {
	if h.name = cmp.Or(c.Name, given.text("name")); h.name == "" {
		name, _ := os.Hostname() // The validation of the configuration reports an empty name.
		if h.name, _, _ = strings.Cut(name, "."); h.name == "localhost" {
			return h, errors.New("the host name is localhost; give this host a unique name with --name")
		}
	}
	networks = slices.DeleteFunc(slices.Clone(networks), func(n network) bool { return !n.prefix.Addr().IsGlobalUnicast() })
	if c.Interface != "" && (len(c.VIPs) == 0 || !slices.ContainsFunc(networks, func(n network) bool { return n.device == c.Interface })) {
		return h, fmt.Errorf("--interface %s needs --vip, and an interface of that name with an address", c.Interface)
	}
	backend := given.first("backends")
	chosen, _ := netip.ParseAddr(cmp.Or(c.Address, hostOf(backend.text("address")))) // An invalid address matches no network.
	candidates, err := h.placeVIPs(c.vipEntries(given), networks, chosen)
	if err != nil {
		return h, err
	}
	if text := cmp.Or(c.Address, backend.text("address")); text != "" {
		i := slices.IndexFunc(networks, func(n network) bool { return n.prefix.Addr() == chosen })
		if i < 0 || slices.Contains(h.taken, chosen.String()) {
			return h, fmt.Errorf("the address %s is not one of this host's own IP addresses (%s)", text, listAddresses(networks))
		}
		candidates = networks[i : i+1]
	}
	if v4 := slices.DeleteFunc(slices.Clone(candidates), func(n network) bool { return !n.prefix.Addr().Is4() }); len(v4) > 0 {
		candidates = v4
	}
	if len(candidates) != 1 {
		return h, fmt.Errorf("use --address to choose the address at which the other hosts reach this one (%s)", listAddresses(candidates))
	}
	h.address = candidates[0].prefix.Addr()
	allow := slices.Clone(c.Allow)
	for _, text := range append(given.first("watchdog.members").addresses(), backend.text("replication_address")) {
		ip, err := netip.ParseAddr(hostOf(text))
		i := slices.IndexFunc(networks, func(n network) bool { return n.prefix.Addr() == ip })
		switch {
		case err == nil && i < 0:
			return h, fmt.Errorf("%s: %s is not one of this host's own IP addresses (%s)", c.ConfigFile, text, listAddresses(networks))
		case err == nil && text == backend.text("replication_address"):
			allow = append(allow, networks[i].prefix.String())
		}
	}
	h.allowed, err = allowedNetworks(candidates[0].prefix, allow)
	return h, err
}

// vipEntries returns the entries of the section vip that the options and the operator's keys ask for.
func (c *Init) vipEntries(given mapping) (all []mapping) {
	for _, address := range c.VIPs {
		entry := mapping{}.with("address", address)
		if c.Interface != "" {
			entry = entry.with("interface", c.Interface)
		}
		all = append(all, entry)
	}
	return append(all, given.list("vip")...)
}

// placeVIPs completes the entries with their prefix lengths and interfaces. It returns this host's addresses in the
// subnet of the first virtual IP for clients, or all of them if there is none. An interface with the address chosen
// is preferred.
func (h *firstHost) placeVIPs(entries []mapping, networks []network, chosen netip.Addr) (candidates []network, err error) {
	for _, entry := range entries {
		text, mode := entry.text("address"), vip.Mode(entry.text("mode"))
		address, err := netip.ParseAddr(text)
		prefix, prefixErr := netip.ParsePrefix(text)
		if prefixErr == nil {
			address = prefix.Addr()
		} else if err != nil {
			return nil, fmt.Errorf("virtual IP %q: want an IP address such as 10.77.0.100/24", text)
		}
		var neighbors []network
		for _, n := range networks {
			if n.prefix.Addr() == address {
				h.taken = append(h.taken, address.String())
			} else if n.prefix.Contains(address) {
				neighbors = append(neighbors, n)
			}
		}
		if len(neighbors) == 0 && (mode == vip.ModeLayer3 || mode == vip.ModeHooks) {
			h.vips = append(h.vips, entry) // Such an address is routed, so the entry must be complete.
			continue
		}
		if len(neighbors) == 0 {
			return nil, fmt.Errorf("virtual IP %s: want an unused address in one of this host's subnets (%s)", text, listAddresses(networks))
		}
		subnet := neighbors[max(0, slices.IndexFunc(neighbors, func(n network) bool { return n.prefix.Addr() == chosen }))]
		if address == subnet.prefix.Masked().Addr() || address.Is4() && !subnet.prefix.Contains(address.Next()) {
			return nil, fmt.Errorf("virtual IP %s is the network or broadcast address of %s", text, subnet.prefix.Masked())
		}
		if prefixErr != nil {
			prefix = netip.PrefixFrom(address, subnet.prefix.Bits())
		}
		h.vips = append(h.vips, entry.with("address", prefix.String()).with("interface", cmp.Or(entry.text("interface"), subnet.device)))
		if candidates == nil && vip.Role(entry.text("role")) != vip.RoleReplication {
			candidates = neighbors
		}
	}
	if candidates == nil {
		return networks, nil
	}
	return candidates, nil
}

// hostOf returns the host in host:port, or "".
func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return host
}

// allowedNetworks returns the networks from which the hosts of the cluster connect to PostgreSQL.
func allowedNetworks(own netip.Prefix, allow []string) ([]netip.Prefix, error) {
	if own.IsSingleIP() && len(allow) == 0 {
		return nil, fmt.Errorf("the subnet of %s has no room for other hosts; name their network with --allow", own)
	}
	all := []netip.Prefix{own.Masked()}
	for _, text := range allow {
		p, err := netip.ParsePrefix(text)
		if err != nil {
			return nil, fmt.Errorf("--allow %s: want a network such as 10.78.0.0/24", text)
		}
		if !slices.Contains(all, p.Masked()) {
			all = append(all, p.Masked())
		}
	}
	return all, nil
}

func listAddresses(networks []network) string {
	var all []string
	for _, n := range networks {
		all = append(all, n.prefix.String()+" on "+n.device)
	}
	return cmp.Or(strings.Join(all, ", "), "there are none")
}

// checkAddresses checks that this host's addresses will still work after a reboot. It returns notes for the plan.
func (h firstHost) checkAddresses(cfg *configs.Config) ([]string, error) {
	l, err := localLifetimes()
	if err != nil {
		return nil, err
	}
	// No other host is known yet, so any neighbor stands for them.
	if err := l.checkOutgoing(net.JoinHostPort(h.address.Next().String(), "5432"), sourceFor); err != nil {
		return nil, err
	}
	var own []netip.Addr
	for _, name := range append(ownHosts(cfg), hostOf(host.OwnBackend(cfg).ReplicationAddress)) {
		if ip, err := netip.ParseAddr(name); err == nil {
			own = append(own, ip)
		}
	}
	return l.check(own...)
}

// checkFree returns an error if the service could not open its ports, or would take an address that is in use.
func (h firstHost) checkFree(ctx context.Context, cfg *configs.Config) error {
	if len(h.taken) > 0 {
		return errTaken(h.taken[0])
	}
	if err := checkListeners(cfg); err != nil {
		return err
	}
	for _, v := range cfg.VIP {
		if err := checkUnowned(ctx, v); err != nil {
			return err
		}
	}
	return nil
}

func errTaken(address string) error {
	return fmt.Errorf("the virtual IP %s is already an address of this host; remove it, or choose an unused one", address)
}

// checkUnowned returns an error if another machine has a virtual IP.
func checkUnowned(ctx context.Context, v vip.Config) error {
	owner, err := vip.Owner(ctx, v)
	if err != nil {
		return fmt.Errorf("check that no machine uses the virtual IP %s: %w", v.Address, err)
	}
	if owner != nil {
		return fmt.Errorf("another machine (%s on %s) uses the virtual IP %s; remove it there, or choose an unused one", owner, v.Interface, v.Address)
	}
	return nil
}
