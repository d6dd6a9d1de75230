package configs

import "net"

// Listener is a TCP address on which pgproxy listens.
type Listener struct {
	Key     string // configuration key that sets the address
	Address string // host:port
}

// pcpListen is the key of the only listener in Listeners whose port conflict is a warning. pgproxy runs
// without that listener and keeps trying to open it.
const pcpListen = "pcp.listen"

// Listeners returns the TCP listeners that this member opens.
func (c *Config) Listeners() []Listener {
	var all []Listener
	add := func(key, address string) {
		if address != "" {
			all = append(all, Listener{key, address})
		}
	}
	if !c.Witness() {
		add("listen.address", c.Listen.Address)
		add("listen.read_only", c.Listen.ReadOnly)
	}
	if c.Watchdog != nil {
		add("watchdog.listen", c.Watchdog.Listen)
	}
	add("metrics.listen", c.Metrics.Listen)
	if c.hasPCPSecret() {
		add(pcpListen, c.PCP.Listen)
	}
	add("pcp.pgpool.listen", c.PCP.Pgpool.Listen)
	return all
}

// hasPCPSecret reports whether a secret or token is configured, without which pcp.listen is not opened.
func (c *Config) hasPCPSecret() bool { return c.Watchdog != nil || c.PCP.TokenFile != "" }

// eachPortConflict calls report for each listener whose port is already used by an earlier listener.
func (c *Config) eachPortConflict(report func(l, other Listener)) {
	all := c.Listeners()
	for i, l := range all {
		for _, other := range all[:i] {
			if samePort(l.Address, other.Address) {
				report(l, other)
				break
			}
		}
	}
}

// samePort reports whether listening on both addresses would conflict. It does not resolve host names.
func samePort(a, b string) bool {
	hostA, portA, errA := net.SplitHostPort(a)
	hostB, portB, errB := net.SplitHostPort(b)
	// Package net binds each of these to both IPv4 and IPv6.
	all := func(host string) bool { return host == "*" || host == "0.0.0.0" || host == "::" }
	return errA == nil && errB == nil && portA == portB && portA != "0" && (hostA == hostB || all(hostA) || all(hostB))
}
