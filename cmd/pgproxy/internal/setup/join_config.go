package setup

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

const joinHeader = member.WrittenBy + "join. This file describes only this host; the other hosts describe themselves.\n"

// A newcomer describes the joining host for its configuration file.
type newcomer struct {
	name        string
	site        string
	vip         mapping // the entry of the section vip for the option --vip, or nil
	witness     bool
	address     netip.Addr   // address of the server, or of a witness on the servers' network
	members     []netip.Addr // addresses of the member, in the order of preference
	replication netip.Addr   // address on the network for replication; invalid if there is none
	backend     mapping      // the host's entry in backends; nil for a witness
	agent       mapping      // the keys of the agent section that describe the local server
	networks    []network
	lifetimes   lifetimes
}

// A network is an address of this host, with the interface that has it.
type network struct {
	prefix netip.Prefix
	device string
}

// localNetworks returns the addresses of this host's interfaces.
func localNetworks() ([]network, error) {
	devices, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("list the network interfaces: %w", err)
	}
	var all []network
	for _, d := range devices {
		addresses, err := d.Addrs()
		if err != nil {
			return nil, fmt.Errorf("list the addresses of %s: %w", d.Name, err)
		}
		for _, a := range addresses {
			if p, err := netip.ParsePrefix(a.String()); err == nil {
				all = append(all, network{p, d.Name})
			}
		}
	}
	return all, nil
}

// deviceFor returns the interface on which this host would hold a virtual IP, or "" if it cannot hold it. Only
// an address that is announced with ARP or NDP requires an interface in its subnet.
func (n newcomer) deviceFor(v vip.Config) string {
	p, err := netip.ParsePrefix(v.Address)
	if err != nil {
		return ""
	}
	i := slices.IndexFunc(n.networks, func(l network) bool { return l.prefix.Contains(p.Addr()) || p.Contains(l.prefix.Addr()) })
	if i < 0 && (v.Mode == vip.ModeLayer3 || v.Mode == vip.ModeHooks) {
		i = slices.IndexFunc(n.networks, func(l network) bool { return l.prefix.Addr() == n.address })
	}
	if i < 0 {
		return ""
	}
	return n.networks[i].device
}

// configuration returns the pgproxy.yaml of the joining host. text is the file of a member, and theirs is the
// same file in parsed form. The result has that member's shared sections, and describes only the joining host.
func (n newcomer) configuration(text []byte, theirs *configs.Config) (mapping, error) {
	shared, err := parseMapping(text)
	if err != nil {
		return nil, fmt.Errorf("read the configuration of %s: %w", theirs.Name, err)
	}
	own := mapping{{Key: "name", Value: n.name}}
	if n.site != "" {
		own = own.with("site", n.site)
	}
	if n.backend != nil {
		own = own.with("backends", []mapping{n.backend})
		local := asMapping(shared.get("agent")).without("data_directory", "config_file", "bin_directory", "connect", "log_file", "start_command", "stop_command", "tablespaces")
		own = own.with("agent", slices.Concat(n.agent, local))
	}
	own = append(own, shared.without("name", "site", "data_dir", "backends", "agent", "vip")...)
	for _, l := range theirs.Listeners() {
		if isHostAddress(l.Address, theirs) {
			own = own.with(l.Key, n.withPortOf(l.Address))
		}
	}
	_, port, _ := net.SplitHostPort(theirs.Watchdog.Listen)
	entry := memberEntry(n.name, n.members, port)
	if len(n.members) > 1 {
		own = own.with("watchdog.listen", "*:"+port)
	} else if isHostAddress(theirs.Watchdog.Listen, theirs) {
		own = own.with("watchdog.listen", entry.text("address"))
	}
	if n.backend == nil {
		entry = entry.with("witness", true)
	} else if addresses := n.virtualIPs(shared, theirs); len(addresses) > 0 {
		own = own.with("vip", addresses)
	}
	return own.with("watchdog.bootstrap", false).with("watchdog.members", []mapping{entry}), nil
}

// memberEntry returns an entry of watchdog.members.
func memberEntry(name string, addresses []netip.Addr, port string) mapping {
	var all []any
	for _, a := range addresses {
		all = append(all, net.JoinHostPort(a.String(), port))
	}
	entry := mapping{}.with("name", name).with("address", all[0])
	if len(all) > 1 {
		entry = entry.with("other_addresses", all[1:])
	}
	return entry
}

// virtualIPs returns the entries of the vip section that this host can hold, with its own interfaces. It
// inherits none from a member at another site.
func (n newcomer) virtualIPs(shared mapping, theirs *configs.Config) (all []mapping) {
	for i, entry := range shared.list("vip") {
		if device := n.deviceFor(theirs.VIP[i]); device != "" && (n.site == "" || n.site == theirs.Site) {
			all = append(all, entry.with("interface", device))
		}
	}
	if n.vip != nil && !slices.ContainsFunc(all, func(entry mapping) bool { return entry.text("address") == n.vip.text("address") }) {
		all = append(all, n.vip)
	}
	return all
}

// withPortOf returns this host's address with the port of another address.
func (n newcomer) withPortOf(address string) string {
	_, port, _ := net.SplitHostPort(address) // The configuration has been validated.
	return net.JoinHostPort(n.address.String(), port)
}

// isHostAddress reports whether a listen address is valid only on the host that cfg belongs to.
func isHostAddress(address string, cfg *configs.Config) bool {
	host := hostOf(address)
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return host != "" && host != "*" && host != "localhost"
	}
	return !ip.IsLoopback() && !ip.IsUnspecified() &&
		!slices.ContainsFunc(cfg.VIP, func(v vip.Config) bool { return strings.HasPrefix(v.Address, ip.String()+"/") })
}
