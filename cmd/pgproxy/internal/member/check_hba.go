package member

import (
	"net"
	"net/netip"
	"slices"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy"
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

// checkPasswords warns about rules that leave pgproxy without a password for the servers, unless every route has a
// fixed role with a password. That is no error, because the servers may trust this host.
func checkPasswords(f *configs.File, hba *auth.HBA, passwords *auth.Passfile) {
	var stored map[string][]string // the databases of each role that has a password for all servers
	if passwords != nil {
		stored = passwords.Databases("*", "*")
	}
	lacksPassword := func(r proxy.RouteConfig) bool {
		return r.Role == "" || r.PasswordFile == "" && !slices.Contains(stored[r.Role], "")
	}
	if !slices.ContainsFunc(f.Entrances(), lacksPassword) {
		return
	}
	backends := make([]string, len(f.Config.Backends))
	for i, b := range f.Config.Backends {
		backends[i] = b.Address
	}
	for _, lack := range hba.LackPasswords(passwords, backends) {
		f.AddWarning("auth.hba_file", "%v", lack)
	}
}
