package setup

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/joining/founding"
)

// ParseHosts validates Hosts and Witnesses, and gives each address its canonical form. It appends to Hosts the
// witnesses that are not among them.
func (c *Form) ParseHosts() error {
	for _, list := range [][]string{c.Hosts, c.Witnesses} {
		for i, text := range list {
			ip, err := netip.ParseAddr(text)
			if err != nil || !ip.IsGlobalUnicast() {
				return fmt.Errorf("host %q: want an IP address such as 10.77.0.11", text)
			}
			if list[i] = ip.Unmap().String(); slices.Contains(list[:i], list[i]) {
				return fmt.Errorf("%s is listed twice", text)
			}
		}
	}
	for _, witness := range c.Witnesses {
		if !slices.Contains(c.Hosts, witness) {
			c.Hosts = append(c.Hosts, witness)
		}
	}
	if len(c.Hosts) == len(c.Witnesses) {
		return errors.New("give the address of at least one host with a server; see pgproxy form --help")
	}
	return nil
}

// prepare reads the files that the options name, and finds this host in the list.
func (c *Form) prepare() (*forming, error) {
	given, err := c.readKeys()
	if err != nil {
		return nil, err
	}
	for _, key := range []string{"name", "site", "backends", "watchdog.members"} {
		if given.keys.get(key) != nil {
			return nil, fmt.Errorf("%s: %s describes one host, but the file applies to all; remove this key, or use pgproxy init and join", c.ConfigFile, key)
		}
	}
	networks, err := localNetworks()
	if err != nil {
		return nil, err
	}
	own := founding.Statement{Terms: c.terms(given.keys)}
	if own.Address, err = c.place(networks); err != nil {
		return nil, err
	}
	hostname, _ := os.Hostname() // Validate rejects an empty name.
	hostname, _, _ = strings.Cut(hostname, ".")
	own.Name = cmp.Or(c.Name, hostname)
	if err := (Role{Name: own.Name}).Validate(); err != nil {
		return nil, err
	}
	if own.Promise, err = loadPromise(); err != nil {
		return nil, err
	}
	p, err := newPeers(c.SecretFile, given.memberPort())
	return &forming{Form: c, peers: p, view: founding.View{Hosts: c.Hosts, Witnesses: c.Witnesses, Own: own}}, err
}

// terms returns the options that must be the same on all hosts, because any of them can become the founder.
func (c *Form) terms(keys mapping) string {
	text := strings.Join(c.Hosts, " ")
	for _, option := range []struct {
		flag   string
		values []string
	}{{"--witness", c.Witnesses}, {"--vip", c.VIPs}, {"--allow", c.Allow}, {"--clients", c.Clients}} {
		for _, value := range option.values {
			text += " " + option.flag + " " + value
		}
	}
	if c.Synchronous {
		text += " --synchronous"
	}
	if len(keys) > 0 {
		text += fmt.Sprintf(" --config (checksum %.4x)", sha256.Sum256([]byte(render("", keys))))
	}
	return text + " --monitor-user " + c.MonitorUser + " --replication-user " + c.ReplicationUser
}

// place returns this host's address in the list, and adds the hosts outside its subnet to Allow.
func (c *Form) place(networks []network) (string, error) {
	own := slices.DeleteFunc(slices.Clone(networks), func(n network) bool { return !slices.Contains(c.Hosts, n.prefix.Addr().String()) })
	if len(own) != 1 {
		return "", fmt.Errorf("the list must have exactly one of this host's addresses (%s)", listAddresses(networks))
	}
	for _, host := range c.Hosts {
		if ip := netip.MustParseAddr(host); !own[0].prefix.Contains(ip) {
			c.Allow = append(c.Allow, netip.PrefixFrom(ip, ip.BitLen()).String())
		}
	}
	return own[0].prefix.Addr().String(), nil
}
