package setup

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

const joinHeader = "# Written by pgproxy join. This file describes only this host; the other hosts describe themselves.\n"

// A mapping is a section of pgproxy.yaml, with its keys in the order of the file.
type mapping yaml.MapSlice

// MarshalYAML implements yaml.InterfaceMarshaler.
func (m mapping) MarshalYAML() (any, error) { return yaml.MapSlice(m), nil }

func asMapping(value any) mapping {
	if m, ok := value.(yaml.MapSlice); ok {
		return mapping(m)
	}
	m, _ := value.(mapping)
	return m
}

func (m mapping) get(key string) any {
	if i := m.index(key); i >= 0 {
		return m[i].Value
	}
	return nil
}

func (m mapping) index(key string) int {
	return slices.IndexFunc(m, func(item yaml.MapItem) bool { return item.Key == key })
}

// with returns a copy of m that has the value at path, which is a list of keys separated by dots.
func (m mapping) with(path string, value any) mapping {
	key, rest, nested := strings.Cut(path, ".")
	if nested {
		value = asMapping(m.get(key)).with(rest, value)
	}
	m = slices.Clone(m)
	if i := m.index(key); i >= 0 {
		m[i].Value = value
		return m
	}
	return append(m, yaml.MapItem{Key: key, Value: value})
}

func (m mapping) without(keys ...string) mapping {
	return slices.DeleteFunc(slices.Clone(m), func(item yaml.MapItem) bool { return slices.Contains(keys, fmt.Sprint(item.Key)) })
}

// A newcomer describes the joining host for its configuration file.
type newcomer struct {
	name     string
	address  netip.Addr
	backend  mapping // the host's entry in backends; nil for a witness
	agent    mapping // the keys of the agent section that describe the local server
	networks []network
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
func (n newcomer) configuration(text []byte, theirs *configs.Config) ([]byte, error) {
	var file yaml.MapSlice
	if err := yaml.UnmarshalWithOptions(text, &file, yaml.UseOrderedMap()); err != nil {
		return nil, fmt.Errorf("read the configuration of %s: %w", theirs.Name, err)
	}
	shared := mapping(file)
	own := mapping{{Key: "name", Value: n.name}}
	if n.backend != nil {
		own = own.with("backends", []mapping{n.backend})
		local := asMapping(shared.get("agent")).without("data_directory", "config_file", "bin_directory", "connect", "log_file", "start_command", "stop_command", "tablespaces")
		own = own.with("agent", slices.Concat(n.agent, local))
	}
	own = append(own, shared.without("name", "data_dir", "backends", "agent", "vip")...)
	for _, l := range theirs.Listeners() {
		if isHostAddress(l.Address, theirs) {
			own = own.with(l.Key, n.withPortOf(l.Address))
		}
	}
	member := mapping{{Key: "name", Value: n.name}, {Key: "address", Value: n.withPortOf(theirs.Watchdog.Listen)}}
	if n.backend == nil {
		member = member.with("witness", true)
	} else if addresses := n.virtualIPs(shared, theirs); len(addresses) > 0 {
		own = own.with("vip", addresses)
	}
	return render(own.with("watchdog.bootstrap", false).with("watchdog.members", []mapping{member}))
}

// virtualIPs returns the entries of the vip section that this host can hold, with its own interfaces.
func (n newcomer) virtualIPs(shared mapping, theirs *configs.Config) (all []mapping) {
	entries, _ := shared.get("vip").([]any)
	for i, entry := range entries {
		if device := n.deviceFor(theirs.VIP[i]); device != "" {
			all = append(all, asMapping(entry).with("interface", device))
		}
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
	host, _, _ := net.SplitHostPort(address)
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return host != "" && host != "*" && host != "localhost"
	}
	return !ip.IsLoopback() && !ip.IsUnspecified() &&
		!slices.ContainsFunc(cfg.VIP, func(v vip.Config) bool { return strings.HasPrefix(v.Address, ip.String()+"/") })
}

func render(file mapping) ([]byte, error) {
	text, err := yaml.MarshalWithOptions(file, yaml.IndentSequence(true))
	if err != nil {
		return nil, fmt.Errorf("format the configuration: %w", err)
	}
	return append([]byte(joinHeader), text...), nil
}
