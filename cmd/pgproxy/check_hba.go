package main

import (
	"net"
	"net/netip"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// checkOtherHosts warns when pgproxy listens for other hosts and its HBA file has no line for them, as a copy of the
// pg_hba.conf that PostgreSQL comes with has none.
func checkOtherHosts(f *configs.File, hba *auth.HBA) {
	c := f.Config
	host, _, err := net.SplitHostPort(c.Listen.Address)
	address, _ := netip.ParseAddr(host) // a name is none
	if err != nil || host == "localhost" || address.IsLoopback() || c.Witness() || hba.NamesOtherHosts() {
		return
	}
	f.AddWarning("auth.hba_file", "%s has no line for other hosts, so no client gets in from there: add one such as \"host all all 10.0.0.0/24 scram-sha-256\"", c.Auth.HBAFile)
}
