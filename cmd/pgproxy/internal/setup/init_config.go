package setup

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strconv"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/watchdog"
)

// initHeader is the first line of a configuration file that init has written.
const initHeader = member.WrittenBy + "init. This file describes only this host; the other hosts describe themselves.\n"

// derivedKeys lists the keys that init chooses unless the operator has set them. A repeated init does not compare
// them, because they depend on the running server or on the release.
var derivedKeys = []string{"agent.log_file", "auth.hba_file", "listen.tls.cert_file", "listen.tls.key_file", "listen.tls.ca_secret_file", "listen.tls.client_ca_file", "watchdog.two_hosts"}

// reservedKeys lists the keys that the operator's file must not have, with the advice for each.
var reservedKeys = [][2]string{
	{"data_dir", "the service uses " + host.StateDirectory},
	{"monitor.user", "use --monitor-user"},
	{"monitor.password_file", "pgproxy init writes that file"},
	{"monitor.database", "pgproxy init sets up the database postgres"},
	{"agent.data_directory", "use --data-directory"},
	{"agent.config_file", "use --postgresql-conf"},
	{"agent.bin_directory", "use --bin-directory"},
	{"agent.connect", "pgproxy init finds the server's socket; use --superuser for the role"},
	{"agent.storage", "set up a DRBD disk by hand, as drbd.md describes"},
	{"agent.replication.user", "use --replication-user"},
	{"agent.replication.password_file", "pgproxy init writes that file"},
	{"watchdog.secret_file", "pgproxy init writes that file"},
	{"watchdog.bootstrap", "the file describes only this host"},
	{"pcp.unix_socket", "pgproxy init, join and leave use " + host.OperatorSocket},
}

// givenKeys is the file of the option --config.
type givenKeys struct {
	keys   mapping
	parsed *configs.File // has the positions of errors; nil without a file
	mode   fs.FileMode   // mode for pgproxy.yaml
}

// A draft is the configuration that follows from the options, before the server has been inspected.
type draft struct {
	file  mapping
	cfg   *configs.Config
	given givenKeys
}

// readKeys reads the operator's file, if there is one.
func (c *Init) readKeys() (g givenKeys, err error) {
	if g.mode = 0o644; c.ConfigFile == "" {
		return g, nil
	}
	text, err := inputlimit.ReadFile(c.ConfigFile, inputlimit.MaxFile)
	if err != nil {
		return g, fmt.Errorf("read --config: %w", err)
	}
	if info, err := os.Stat(c.ConfigFile); err != nil || info.Mode()&0o004 == 0 {
		g.mode = 0o640
	}
	if g.parsed = configs.Parse(c.ConfigFile, text); g.parsed.Config == nil {
		return g, g.parsed.Faults
	}
	if g.keys, err = parseMapping(text); err != nil {
		return g, g.parsed.Faults // The parser's own message would quote the file.
	}
	var faults []error
	refuse := func(wrong bool, key, advice string) {
		if wrong {
			faults = append(faults, fmt.Errorf("%s: %s: %s", c.ConfigFile, key, advice))
		}
	}
	for _, reserved := range reservedKeys {
		refuse(g.keys.get(reserved[0]) != nil, reserved[0], "remove this key; "+reserved[1])
	}
	for _, list := range []string{"backends", "watchdog.members"} {
		entry := g.keys.first(list)
		refuse(len(g.keys.list(list)) > 1 || g.keys.get(list) != nil && entry == nil, list, "want a list with one entry, for this host; the other hosts use pgproxy join")
		for _, key := range []string{"name", "agent", "storage", "hosts", "witness"} {
			refuse(entry.get(key) != nil, list+"[0]."+key, "remove this key; the entry describes this host")
		}
	}
	refuse(g.keys.get("vip") != nil && g.keys.list("vip") == nil, "vip", "want a list with at least one entry")
	refuse(g.keys.get("failover.mode") != nil && g.keys.text("failover.mode") != "managed", "failover.mode", "pgproxy init sets up only the mode managed")
	refuse(c.Name != "" && g.keys.get("name") != nil, "name", "cannot be combined with --name")
	refuse(c.Site != "" && g.keys.get("site") != nil, "site", "cannot be combined with --site")
	refuse(c.Address != "" && g.keys.first("backends").get("address") != nil, "backends[0].address", "cannot be combined with --address")
	refuse(c.Synchronous && g.keys.get("failover.synchronous") != nil, "failover.synchronous", "cannot be combined with --synchronous")
	refuse(len(c.Clients) > 0 && g.keys.get(auth.ListedNetworks) != nil, auth.ListedNetworks, "cannot be combined with --clients")
	return g, errors.Join(faults...)
}

// withClients adds the networks of the option --clients to a configuration.
func (c *Init) withClients(file mapping) (mapping, error) {
	var list []any
	for _, text := range c.Clients {
		if networks, err := admission.Networks(text).ParseOrAll(); err != nil || len(networks) == 0 {
			return nil, fmt.Errorf("--clients %q: want a network such as 10.2.0.0/16, an IP address, or all", text)
		}
		list = append(list, text)
	}
	if list == nil {
		return file, nil
	}
	return file.with(auth.ListedNetworks, list), nil
}

// memberPort returns the port on which the members listen.
func (g givenKeys) memberPort() string {
	_, port, _ := net.SplitHostPort(g.keys.text("watchdog.listen"))
	return cmp.Or(port, invite.DefaultPort)
}

// describe returns the text of a fault in the generated file. It has a position only if the operator's file has the fault.
func (g givenKeys) describe(f configs.Fault) string {
	if g.parsed != nil {
		if i := slices.IndexFunc(g.parsed.Faults, func(own configs.Fault) bool { return own.Path == f.Path && own.Message == f.Message }); i >= 0 {
			return g.parsed.Faults[i].Error()
		}
	}
	return f.Path + ": " + f.Message
}

// invalid returns the error for the faults of the generated file, or nil if there are none.
func (g givenKeys) invalid(faults configs.Faults) error {
	text := ""
	for _, f := range faults {
		text += "\n" + g.describe(f)
	}
	if text == "" {
		return nil
	}
	return errors.New("the configuration would be invalid; check --name, --site, --vip and --config:" + text)
}

// plainRole matches the role names that need no quotes in pg_hba.conf.
var plainRole = regexp.MustCompile(`^[a-z_][a-z0-9_]{0,62}$`)

// configuration returns the validated keys that follow from the options.
func (c *Init) configuration(h firstHost, s *host.Server, given givenKeys) (mapping, *configs.Config, error) {
	for _, role := range []string{c.MonitorUser, c.ReplicationUser} {
		if !plainRole.MatchString(role) || role == "all" || c.MonitorUser == c.ReplicationUser {
			return nil, nil, fmt.Errorf("--monitor-user and --replication-user need two different names of lowercase letters, digits and underscores, not %q", role)
		}
	}
	address := net.JoinHostPort(h.address.String(), strconv.Itoa(s.Port))
	backend := mapping{}.with("name", h.name).with("address", address).with("agent", h.name).merge(given.keys.first("backends"))
	for _, key := range []string{"address", "replication_address"} {
		if _, port, err := net.SplitHostPort(backend.text(key)); err == nil && port != strconv.Itoa(s.Port) {
			return nil, nil, fmt.Errorf("%s: backends[0].%s has the port %s, but the server runs on port %d", c.ConfigFile, key, port, s.Port)
		}
	}
	own := memberEntry(h.name, withSource([]netip.Addr{h.address}, address), given.memberPort()).merge(given.keys.first("watchdog.members"))
	listen := own.text("address")
	if _, port, _ := net.SplitHostPort(listen); len(own.addresses()) > 1 {
		listen = "*:" + port
	}
	file, twoHosts := mapping{}.with("name", h.name), watchdog.TwoHostsPrimaryContinues
	if site := cmp.Or(c.Site, given.keys.text("site")); site != "" {
		file, twoHosts = file.with("site", site), watchdog.TwoHostsWait // Sites support no other value.
	}
	file = file.with("listen.address", "*:9999").with("backends", nil).
		with("monitor.user", c.MonitorUser).with("monitor.password_file", host.MonitorPasswordFile)
	file, err := c.withClients(file)
	if err != nil {
		return nil, nil, err
	}
	if c.Synchronous {
		file = file.with("failover.synchronous", "on")
	}
	file = file.with("agent", agentKeys(s)).with("agent.replication.user", c.ReplicationUser).with("agent.replication.password_file", host.ReplicationPasswordFile).
		with("watchdog.listen", listen).with("watchdog.secret_file", host.SecretFile).with("watchdog.bootstrap", false).
		with("watchdog.two_hosts", twoHosts).
		merge(given.keys).with("backends", []mapping{backend}).with("watchdog.members", []mapping{own})
	if len(h.vips) > 0 {
		file = file.with("vip", h.vips)
	}
	f := configs.Parse(host.ConfigFile, []byte(render(initHeader, file)))
	// The mode require needs a certificate, which depends on the server. checkFiles reports its absence later.
	needsCertificate := func(f configs.Fault) bool { return f.Path == "listen.tls.mode" && file.text(f.Path) == "require" }
	return file, f.Config, given.invalid(slices.DeleteFunc(f.Faults, needsCertificate))
}

// agentKeys returns the keys of the section agent that describe the server.
func agentKeys(s *host.Server) mapping {
	keys := mapping{}.with("data_directory", s.DataDirectory).with("config_file", s.ConfigFile).with("bin_directory", s.BinDirectory).with("connect", s.Connect())
	if s.LogFile != "" && s.StartFile == "" { // The agent finds the log of a Debian cluster itself.
		keys = keys.with("log_file", s.LogFile)
	}
	return keys
}

// checkFiles checks the files that a configuration refers to with the rights of the service, and returns the warnings
// for the plan. It ignores the files that the plan is going to write.
func checkFiles(owner hostfs.Owner, config string, given givenKeys) (warnings []string, err error) {
	var f *member.ConfigFile
	if err := owner.As(func() error { f = member.ParseConfig(host.ConfigFile, []byte(config)); return nil }); err != nil {
		return nil, err
	}
	planned := func(fault configs.Fault) bool {
		return slices.Contains([]string{"monitor.password_file", "agent.replication.password_file", "watchdog.secret_file"}, fault.Path) ||
			fault.Path == "listen.tls.ca_secret_file" && given.keys.get(fault.Path) == nil && !hostfs.Exists(host.CASecretFile) ||
			slices.Contains([]string{"auth.hba_file", auth.ListedNetworks}, fault.Path) && given.keys.get("auth.hba_file") == nil
	}
	for _, w := range slices.DeleteFunc(f.Warnings, planned) {
		warnings = append(warnings, "WARNING: "+given.describe(w))
	}
	faults := slices.DeleteFunc(f.Faults, planned)
	err = given.invalid(faults)
	if slices.ContainsFunc(faults, func(f configs.Fault) bool { return f.Path == "listen.tls.cert_file" || f.Path == "listen.tls.key_file" }) && given.keys.get("listen.tls.cert_file") == nil {
		err = fmt.Errorf("%w\npgproxy cannot use the server's certificate, perhaps because its key has a passphrase; set listen.tls yourself", err)
	}
	return warnings, err
}

// ownHosts returns the addresses from which this host connects to the servers.
func ownHosts(cfg *configs.Config) []string {
	all := []string{hostOf(host.OwnBackend(cfg).Address)}
	for _, address := range cfg.Member().Addresses() {
		all = append(all, hostOf(address))
	}
	return all
}
