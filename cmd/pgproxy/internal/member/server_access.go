package member

import (
	"cmp"
	"net"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/postgres/hbablock"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// WrittenBy begins a configuration file that pgproxy init or join has written.
const WrittenBy = "# Written by pgproxy "

// memberHosts returns the addresses of the members that log in to the servers for their clients, without ports. It
// returns nil while the members are unknown.
func memberHosts(c *configs.Config, s *cluster.State) (hosts []string) {
	if c.Watchdog == nil || len(s.Backends) == 0 {
		return nil
	}
	add := func(name string, addresses ...string) {
		for _, address := range addresses {
			if host, _, err := net.SplitHostPort(address); err == nil && (name == c.Name || !s.Host(name).Removed) {
				hosts = append(hosts, host)
			}
		}
	}
	listed := map[string]bool{} // An entry in the file overrides a published one.
	for _, m := range c.Watchdog.Members {
		if listed[m.Name] = true; !m.Witness {
			add(m.Name, m.Addresses()...)
		}
	}
	for _, h := range s.Hosts {
		if !listed[h.Name] && !h.Witness {
			add(h.Name, append(strings.Fields(h.OtherAddresses), h.Address)...)
		}
	}
	for _, b := range c.AllBackends(s) {
		if b.Agent != "" {
			add(b.Agent, b.Address)
		}
	}
	return hosts
}

// hbaFile returns the path of the HBA file of this host's server.
func (m *member) hbaFile() string {
	if file := m.agent.HBAFile(); file != "" {
		return file
	}
	return configuredHBAFile(m.cfg.Agent, serverSettings(m.cfg.Agent))
}

// configuredHBAFile returns the path of the HBA file of a server with the given settings.
func configuredHBAFile(a *agent.Config, settings map[string]string) string {
	file := cmp.Or(settings["hba_file"], filepath.Join(filepath.Dir(serverConfigFile(a)), "pg_hba.conf"))
	return pgconf.Resolve(filepath.Join(a.DataDirectory, "PG_VERSION"), file)
}

// EarlierSetUp describes the risks that an earlier pgproxy init has left on this host. It returns "" if there
// are none. It reads the server's files, and the file at path, whose configuration is c.
func EarlierSetUp(c *configs.Config, path string) string {
	if c.Agent == nil {
		return ""
	}
	settings := serverSettings(c.Agent)
	text, _ := inputlimit.ReadFile(configuredHBAFile(c.Agent, settings), inputlimit.MaxFile) // The server reports a missing file.
	_, earlier := hbablock.CutEarlier(string(text))
	var open []string
	if len(earlier.Networks) > 0 {
		open = append(open, "the server admits every role from "+strings.Join(earlier.Networks, ", "))
	}
	if earlier.Found() && c.Auth.BuiltIn() {
		open = append(open, "pgproxy applies none of the server's rules to its clients")
	}
	config, _ := readConfigText(path) // The reload reports a file that cannot be read.
	byInit := earlier.Found() || strings.HasPrefix(string(config), WrittenBy)
	if t := c.Listen.TLS; byInit && !t.HasCertificate() && t.Mode != admission.TLSDisable && pgconf.IsOn(settings["ssl"]) {
		open = append(open, "pgproxy offers no TLS although the server does")
	}
	if byInit && c.Failover.Mode == failover.ModeManaged {
		if unit := unguardedUnit("/", c.Agent.DataDirectory); unit != "" {
			open = append(open, "pgproxy has not turned off systemd's restarts of "+unit)
		}
		if c.Agent.Storage == nil {
			open = append(open, bootRisks("/", c.Agent.DataDirectory, serverConfigFile(c.Agent))...)
		}
	}
	return strings.Join(open, ", and ")
}

// PublicRule returns a rule without the options that may contain passwords.
func PublicRule(l auth.Line) string {
	l.Options = slices.DeleteFunc(slices.Clone(l.Options), func(o string) bool { return !strings.HasPrefix(o, "clientcert=") })
	return l.String()
}
