package setup

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/configs"
)

// These are the default ports, on which a member that init has set up listens.
const (
	clientPort   = 9999
	memberPort   = 9000
	operatorPort = 9898
	metricsPort  = 9719
)

// initHeader is the first line of a configuration file that init has written.
const initHeader = "# Written by pgproxy init. This file describes only this host; the other hosts describe themselves.\n"

// A firstHost is the place of this host in the network.
type firstHost struct {
	name    string
	address netip.Addr
	vip     netip.Prefix // invalid if there is no virtual IP
	device  string       // interface of the virtual IP
	hasVIP  bool         // the virtual IP is already an address of this host
	allowed []netip.Prefix
}

// describeHost derives the host's name and addresses from the options and the host's networks.
func (c *Init) describeHost(networks []network) (h firstHost, err error) {
	if h.name = c.Name; h.name == "" {
		name, _ := os.Hostname() // The validation of the configuration reports an empty name.
		if h.name, _, _ = strings.Cut(name, "."); h.name == "localhost" {
			return h, errors.New("the host name is localhost; give this host a unique name with --name")
		}
	}
	networks = slices.DeleteFunc(slices.Clone(networks), func(n network) bool { return !n.prefix.Addr().IsGlobalUnicast() })
	candidates := networks
	if c.VIP != "" {
		if candidates, err = h.placeVIP(c.VIP, networks); err != nil {
			return h, err
		}
	}
	if c.Address != "" {
		wanted, _ := netip.ParseAddr(c.Address) // An invalid address matches no network.
		i := slices.IndexFunc(networks, func(n network) bool { return n.prefix.Addr() == wanted })
		if i < 0 || wanted == h.vip.Addr() {
			return h, fmt.Errorf("--address %s is not one of this host's own IP addresses (%s)", c.Address, listAddresses(networks))
		}
		if h.device == "" || h.vip.Contains(wanted) {
			h.device = networks[i].device
		}
		candidates = networks[i : i+1]
	}
	if v4 := slices.DeleteFunc(slices.Clone(candidates), func(n network) bool { return !n.prefix.Addr().Is4() }); len(v4) > 0 {
		candidates = v4
	}
	if len(candidates) != 1 {
		return h, fmt.Errorf("use --address to choose the address at which the other hosts reach this one (%s)", listAddresses(candidates))
	}
	h.address, h.device = candidates[0].prefix.Addr(), cmp.Or(c.Interface, h.device)
	if c.Interface != "" && (c.VIP == "" || !slices.ContainsFunc(networks, func(n network) bool { return n.device == c.Interface })) {
		return h, fmt.Errorf("--interface %s needs --vip, and an interface of that name with an address", c.Interface)
	}
	h.allowed, err = allowedNetworks(candidates[0].prefix, c.Allow)
	return h, err
}

// placeVIP sets the virtual IP and its interface, and returns this host's other addresses in its subnet.
func (h *firstHost) placeVIP(text string, networks []network) (neighbors []network, err error) {
	address, err := netip.ParseAddr(text)
	if prefix, prefixErr := netip.ParsePrefix(text); prefixErr == nil {
		address, h.vip = prefix.Addr(), prefix
	} else if err != nil {
		return nil, fmt.Errorf("--vip %s: want an IP address such as 10.77.0.100/24", text)
	}
	for _, n := range networks {
		switch own := n.prefix.Addr(); {
		case own == address:
			h.hasVIP = true
		case n.prefix.Contains(address):
			neighbors = append(neighbors, n)
		}
	}
	if len(neighbors) == 0 {
		return nil, fmt.Errorf("--vip %s: want an unused address in one of this host's subnets (%s)", text, listAddresses(networks))
	}
	subnet := neighbors[0].prefix
	if address == subnet.Masked().Addr() || address.Is4() && !subnet.Contains(address.Next()) {
		return nil, fmt.Errorf("--vip %s is the network or broadcast address of %s", text, subnet.Masked())
	}
	if !h.vip.IsValid() {
		h.vip = netip.PrefixFrom(address, subnet.Bits())
	}
	h.device = neighbors[0].device
	return neighbors, nil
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

// checkFree returns an error if the service could not open its ports, or would take one of the host's addresses.
func (h firstHost) checkFree() error {
	if h.hasVIP {
		return fmt.Errorf("--vip %s is already an address of this host; choose an unused one", h.vip.Addr())
	}
	for _, port := range []int{clientPort, memberPort, operatorPort, metricsPort} {
		l, err := net.Listen("tcp", ":"+strconv.Itoa(port))
		if err != nil {
			return fmt.Errorf("pgproxy needs port %d: %w; stop the program that uses it, or set up this host by hand", port, err)
		}
		l.Close()
	}
	return nil
}

// plainRole matches the role names that need no quotes in pg_hba.conf.
var plainRole = regexp.MustCompile(`^[a-z_][a-z0-9_]{0,62}$`)

// configuration returns the validated text of pgproxy.yaml.
func (c *Init) configuration(h firstHost, s *Server) (string, error) {
	for _, role := range []string{c.MonitorUser, c.ReplicationUser} {
		if !plainRole.MatchString(role) || role == "all" || c.MonitorUser == c.ReplicationUser {
			return "", fmt.Errorf("--monitor-user and --replication-user need two different names of lowercase letters, digits and underscores, not %q", role)
		}
	}
	var b strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	at := func(port int) string { return netip.AddrPortFrom(h.address, uint16(port)).String() }
	name := yamlScalar(h.name)
	line(initHeader+"name: %s", name)
	line(`listen: {address: "*:%d"}`, clientPort)
	line("backends:\n  - {name: %s, address: %q, agent: %[1]s}", name, at(s.Port))
	line("monitor: {user: %s, password_file: %s}", yamlScalar(c.MonitorUser), MonitorPasswordFile)
	if c.Synchronous {
		line(`failover: {synchronous: "on"}`)
	}
	line("agent:\n  data_directory: %s", yamlScalar(s.DataDirectory))
	line("  config_file: %s\n  bin_directory: %s\n  connect: %q", yamlScalar(s.ConfigFile), yamlScalar(s.BinDirectory), s.Connect())
	line("  replication: {user: %s, password_file: %s}", yamlScalar(c.ReplicationUser), ReplicationPasswordFile)
	line("watchdog:\n  listen: %q\n  secret_file: %s\n  bootstrap: false", at(memberPort), SecretFile)
	line("  members:\n    - {name: %s, address: %q}", name, at(memberPort))
	if h.vip.IsValid() {
		line("vip:\n  - {address: %q, interface: %s}", h.vip, yamlScalar(h.device))
	}
	if faults := configs.Parse(ConfigFile, []byte(b.String())).Faults; len(faults) > 0 {
		return "", fmt.Errorf("the options give an invalid configuration; check --name and --vip:\n%s", faults.Error())
	}
	return b.String(), nil
}

var (
	plainScalar = regexp.MustCompile(`^[A-Za-z/][\w./-]*$`)
	yamlKeyword = regexp.MustCompile(`(?i)^(null|true|false)$`)
)

// yamlScalar returns text as a YAML string, with quotes only if it may need them.
func yamlScalar(text string) string {
	if plainScalar.MatchString(text) && !yamlKeyword.MatchString(text) {
		return text
	}
	return strconv.Quote(text)
}
