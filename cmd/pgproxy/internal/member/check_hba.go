package member

import (
	"net"
	"net/netip"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// checkOtherHosts warns if pgproxy listens on a non-loopback address but its HBA file has no rule for remote
// clients. This happens with a copy of PostgreSQL's default pg_hba.conf.
func checkOtherHosts(f *configs.File, hba *auth.HBA) {
	c := f.Config
	host, _, err := net.SplitHostPort(c.Listen.Address)
	address, _ := netip.ParseAddr(host)       // a host name yields the zero Addr, which is not a loopback address
	listed, _ := c.Auth.Networks.ParseOrAll() // validation reports an error
	if err != nil || host == "localhost" || address.IsLoopback() || c.Witness() || hba.WithListed(auth.Listed{Networks: listed}).NamesOtherHosts() {
		return
	}
	key, name := "auth.hba_file", c.Auth.HBAFile
	if c.Auth.SharedRules != "" {
		key, name = cluster.ClientRules, "the list"
	}
	if hba.UsesListed() {
		f.AddWarning(cluster.ClientNetworks, "is empty, and %s has no other rule for remote hosts, so remote clients cannot log in; list their networks", name)
		return
	}
	f.AddWarning(key, "%s has no rule for remote hosts, so remote clients cannot log in; add one such as \"host all all 10.0.0.0/24 scram-sha-256\"", name)
}

// checkListed warns if the rules ignore the networks in auth.networks. It exempts the value all, which an upgrade and the Helm
// chart set without regard to the rules.
func checkListed(f *configs.File, hba *auth.HBA) {
	if list := f.Config.Auth.Networks; list != "" && list != "all" && !hba.UsesListed() {
		f.AddWarning(cluster.ClientNetworks, "has no effect, because the client rules lack a line such as \"host all all %s scram-sha-256\"", auth.ListedNetworks)
	}
}
