package member

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/joining/founding"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/internal/postgres/hbablock"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// postgresVerb is the request with which a member asks another for the configuration files of its server.
const postgresVerb = "postgres configuration"

// offer adds the configuration of this member and of the primary to the offer for a joining host.
func (m *member) offer(ctx context.Context, h invite.Host, o *invite.Offer) error {
	if len(h.Dial) > 0 {
		o.Dialed = invite.Dial(ctx, h.Dial)
		return nil
	}
	if m.reloader == nil {
		return errors.New("this member has no configuration file")
	}
	// The founder may still restart its server, which would make a join fail.
	if _, err := os.Lstat(filepath.Join(filepath.Dir(m.reloader.path), filepath.Base(founding.PromiseFile))); err == nil && len(o.Members) == 1 {
		return fmt.Errorf("%w: pgproxy form has not finished on %s; if it was interrupted, run it again there", invite.ErrUnavailable, m.cfg.Name)
	}
	if err := offerConfig(m.reloader.path, h, o); err != nil {
		return fmt.Errorf("%s: %w", m.cfg.Name, err)
	}
	m.offerPlace(&o.Preview)
	if err := m.offerNeeds(ctx, h, &o.Preview); err != nil || h.Witness {
		return err
	}
	var err error
	if m.running().Failover.Synchronous.Required() || m.main.watchdog.State().Guarantee != nil {
		o.Needs.SyncNames = "" // pgproxy manages that setting.
	}
	if o.Postgres, err = m.primaryConfiguration(ctx, o.Primary); err != nil {
		return fmt.Errorf("%w: %w", invite.ErrUnavailable, err)
	}
	if o.Postgres == nil {
		return nil
	}
	o.Major = o.Postgres.Major
	if i := slices.IndexFunc(o.Postgres.Files, func(f invite.File) bool { return f.Path == o.Postgres.HBAFile }); i >= 0 {
		describeRules(o.Postgres.Files[i], &o.Preview)
	}
	return nil
}

// describeRules describes the primary's HBA file.
func describeRules(f invite.File, p *invite.Preview) {
	before, block, after, _ := hbablock.Cut(string(f.Content)) // The primary's member reports a damaged block.
	p.HBABlock, p.BlockNeedsTLS = block != "", strings.Contains(block, "\nhostssl ")
	own, _ := hbablock.CutEarlier(before + after)
	// If this host lacks an included file, the plan of the joining host shows its rules as a difference.
	lines, _ := auth.ReadLines(strings.NewReader(own), f.Path)
	for _, l := range lines {
		p.HBARules = append(p.HBARules, PublicRule(l))
	}
}

// offerPlace describes the networks of this member, and what the cluster does when it loses a host.
func (m *member) offerPlace(p *invite.Preview) {
	c := m.running()
	p.MemberAddresses, p.TwoHosts, p.Strict = c.Member().Addresses(), m.cfg.Watchdog.TwoHosts, c.Failover.Synchronous == "strict"
	p.AnySite = c.Failover.ConfirmsAtAnySite()
	if account, err := user.Current(); err == nil {
		p.OSUser = account.Username
	}
	for i, b := range p.Backends {
		p.Backends[i].ReplicationAddress = m.replicationAddress(b.Name)
	}
	for _, v := range c.VIP {
		if v.Role != vip.RoleReplication {
			p.ClientVIPs = append(p.ClientVIPs, v.Address)
		}
	}
	p.ServerTLS = c.Agent != nil && pgconf.IsOn(serverSettings(c.Agent)["ssl"])
	s := m.main.watchdog.State()
	p.Sites, p.VIPSites = s.Sites, map[string]string{}
	p.Lease, p.Heartbeat, p.LeaderLease = m.cfg.Watchdog.Lease, m.cfg.Watchdog.Heartbeat, m.cfg.Watchdog.LeaderLease
	for _, address := range []string{c.Listen.Address, c.Listen.ReadOnly} {
		if host, port, err := net.SplitHostPort(address); err == nil && host != "localhost" && !net.ParseIP(host).IsLoopback() {
			p.ClientPorts = append(p.ClientPorts, port)
		}
	}
	for _, a := range s.Addresses {
		if site := s.MemberSite(a.Holder); site != "" {
			p.VIPSites[a.Address] = site
		}
	}
}

// offerConfig adds the configuration file at path, and the files that it refers to.
func offerConfig(path string, h invite.Host, o *invite.Offer) error {
	path, err := filepath.Abs(path)
	if err != nil {
		return err
	}
	f, err := ReadConfig(path)
	if err != nil {
		return err
	}
	if f = f.WithSharedCopy(); len(f.Faults) > 0 { // a shared route may name a password file
		return errors.New("the configuration file has an error: run pgproxy check there, or join through another member")
	}
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	o.Config, o.FailoverMode = invite.File{Path: path, Mode: info.Mode().Perm(), Content: f.data}, string(f.Config.Failover.Mode)
	return offerFiles(f.Config, h, o)
}

// offerFiles adds the files that the configuration c refers to.
func offerFiles(c *configs.Config, h invite.Host, o *invite.Offer) error {
	paths := offeredFiles(c)
	o.ServerFiles = serverFileKeys(c)
	for key := range o.ServerFiles {
		delete(paths, key)
	}
	own := ownKeyPairs(paths, c, h)
	var files invite.Collector
	keys := map[string]string{} // by path
	for _, key := range slices.Sorted(maps.Keys(paths)) {
		path := filepath.Clean(paths[key])
		if paths[key] == "" || keys[path] != "" {
			continue
		}
		if keys[path] = key; own[paths[key]] {
			o.Withheld = append(o.Withheld, invite.File{Path: path, Key: key})
			continue
		}
		var parse func(string) []invite.Reference
		if strings.HasSuffix(key, ".hba_file") || strings.HasSuffix(key, ".ident_file") {
			parse = invite.RuleReferences
		}
		if err := files.Add(invite.Include(path), parse); err != nil {
			return fmt.Errorf("read %s: %w", key, err)
		}
	}
	o.Files, o.Directories = files.Files, files.Directories
	for i := range o.Files {
		o.Files[i].Key = keys[o.Files[i].Path]
	}
	return nil
}

// offeredFiles returns the paths of all files that a member with configuration c reads, by configuration key.
func offeredFiles(c *configs.Config) map[string]string {
	files := func(c *configs.Config) map[string]string {
		paths := referencedFiles(c)
		if p := c.Failover.Patroni; p != nil {
			paths["failover.patroni.ca_file"], paths["failover.patroni.cert_file"], paths["failover.patroni.key_file"] = p.CAFile, p.CertFile, p.KeyFile
		}
		return paths
	}
	paths := files(c)
	for i, h := range c.OnEvent {
		paths[fmt.Sprintf("on_event[%d].url_file", i)], paths[fmt.Sprintf("on_event[%d].header_file", i)] = h.URLFile, h.HeaderFile
	}
	for i := range c.Clusters {
		for key, path := range files(c.ForCluster(&c.Clusters[i])) {
			if path != paths[key] {
				paths[fmt.Sprintf("clusters[%d].%s", i, key)] = path
			}
		}
	}
	return paths
}

// ownKeyPairs returns the paths of the certificates that are valid for this host but not for the joining one, and
// of their keys. Any other certificate names a role or a service that the hosts share.
func ownKeyPairs(paths map[string]string, c *configs.Config, h invite.Host) map[string]bool {
	hostname, _ := os.Hostname() // an empty name matches no certificate
	self := []string{c.Name, hostname}
	if m := c.Member(); m != nil {
		self = append(self, m.Addresses()...)
	}
	own := map[string]bool{}
	for key, cert := range paths {
		section, ok := strings.CutSuffix(key, "cert_file")
		if !ok || cert == "" {
			continue
		}
		keyFile := paths[section+"key_file"]
		pair, err := certfile.LoadKeyPair(cert, keyFile)
		if err != nil || namesAny(pair.Leaf, self) && !namesAny(pair.Leaf, []string{h.Name, h.Address}) {
			own[cert], own[keyFile] = true, true
		}
	}
	return own
}

// namesAny reports whether a certificate names one of the hosts, in full or as the first label of a DNS name.
func namesAny(cert *x509.Certificate, hosts []string) bool {
	return slices.ContainsFunc(hosts, func(host string) bool {
		if h, _, err := net.SplitHostPort(host); err == nil {
			host = h
		}
		matches := func(name string) bool { return strings.HasPrefix(strings.ToLower(name)+".", strings.ToLower(host)+".") }
		return host != "" && (cert.VerifyHostname(host) == nil || matches(cert.Subject.CommonName) || slices.ContainsFunc(cert.DNSNames, matches))
	})
}

// primaryConfiguration returns the configuration files of the primary. It returns nil if the primary has no agent.
func (m *member) primaryConfiguration(ctx context.Context, name string) (*invite.Postgres, error) {
	s := m.main.watchdog.State()
	primary := s.Backend(name)
	switch {
	case primary == nil && s.HasAgents():
		return nil, errors.New("there is no primary")
	case primary == nil || primary.Agent == "":
		return nil, nil
	case primary.Agent == m.cfg.Name:
		return m.serverConfiguration()
	}
	var p invite.Postgres
	data, err := m.main.watchdog.Operate(ctx, primary.Agent, postgresVerb, nil)
	if err == nil {
		err = json.Unmarshal(data, &p)
	}
	if err != nil {
		return nil, fmt.Errorf("fetch the configuration of the primary: %w", err)
	}
	return &p, nil
}

// serverConfiguration returns the configuration files of this host's server.
func (m *member) serverConfiguration() (*invite.Postgres, error) {
	if m.agent == nil {
		return nil, fmt.Errorf("%s has no agent", m.cfg.Name)
	}
	return m.agent.Configuration()
}

// answerPostgresVerb handles postgresVerb.
func (m *member) answerPostgresVerb() (json.RawMessage, error) {
	p, err := m.serverConfiguration()
	if err != nil {
		return nil, err
	}
	return json.Marshal(p)
}
