package main

import (
	"net"
	"net/netip"
	"os"
	"strings"

	"github.com/pgproxy/pgproxy/configs"
)

// checkOtherHosts warns when pgproxy listens for other hosts and its HBA file has no line for them, as a copy of the
// pg_hba.conf that PostgreSQL comes with has none.
func checkOtherHosts(f *configs.File) {
	c := f.Config
	host, _, err := net.SplitHostPort(c.Listen.Address)
	if err != nil || isLoopback(host) || c.Witness() {
		return
	}
	if rules, err := os.ReadFile(c.Auth.HBAFile); err == nil && onlyThisHost(string(rules)) {
		f.AddWarning("auth.hba_file", "%s has no line for other hosts, so no client gets in from there: add one such as \"host all all 10.0.0.0/24 scram-sha-256\"", c.Auth.HBAFile)
	}
}

// onlyThisHost reports that each line is plainly for the Unix socket or a loopback address. A line that takes more to read,
// such as an include, counts as one for other hosts.
func onlyThisHost(rules string) bool {
	for line := range strings.Lines(rules) {
		switch fields := strings.Fields(line); {
		case len(fields) == 0, strings.HasPrefix(fields[0], "#"), fields[0] == "local":
		case len(fields) > 4 && strings.HasPrefix(fields[0], "host") && isLoopback(fields[3]):
		default:
			return false
		}
	}
	return true
}

// isLoopback reports that a name, an address or a whole network is of this host alone.
func isLoopback(host string) bool {
	if network, err := netip.ParsePrefix(host); err == nil {
		return network.Masked().Addr().IsLoopback()
	}
	address, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && address.IsLoopback()
}
