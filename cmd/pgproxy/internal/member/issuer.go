package member

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/host/secretfile"
	"github.com/pgproxy/pgproxy/internal/joining/identity"
	"github.com/pgproxy/pgproxy/proxy/admission"
)

// renewAfter is the age at which a member replaces its certificate, which is a third of its validity.
const renewAfter = 30 * 24 * time.Hour

// ReadAuthorities derives the CAs from the one or two secrets in listen.tls.ca_secret_file. The first one signs.
func ReadAuthorities(file string) (all []*identity.ClientAuthority, err error) {
	keys, err := secretfile.ReadKeys(file)
	if err != nil {
		return nil, err
	}
	var seen []string
	for _, key := range keys {
		if key = secretfile.Trim(key); slices.Contains(seen, key) {
			continue
		}
		if err := checkKeys(file, key); err != nil {
			return nil, err
		}
		authority, err := identity.NewClientAuthority([]byte(key))
		if err != nil {
			return nil, fmt.Errorf("secret file %s: %w", file, err)
		}
		seen, all = append(seen, key), append(all, authority)
	}
	return all, nil
}

// An issuer keeps the certificate from the cluster's CA that this member presents to clients. The certificate's key
// exists only in memory.
type issuer struct {
	addresses func() ([]net.Addr, error) // like net.InterfaceAddrs
	current   atomic.Pointer[tls.Certificate]

	mu struct {
		sync.Mutex
		issuance
	}
}

// An issuance describes what a certificate was issued for.
type issuance struct {
	authority  *identity.ClientAuthority // nil if the member presents no such certificate
	configured []string                  // result of configuredHosts
	hosts      []string                  // configured, and the addresses of the interfaces
	at         time.Time                 // by the wall clock, which clients use too
}

// Certificate implements admission.Issuer. It returns nil until a configuration has asked for a certificate.
func (i *issuer) Certificate() *tls.Certificate { return i.current.Load() }

// prepare issues the certificate for a configuration, and returns a function that activates it and cannot fail.
func (i *issuer) prepare(c *configs.Config) (use func(), err error) {
	var next issuance
	var pair *tls.Certificate
	if c.Listen.TLS.Issued() {
		authorities, err := ReadAuthorities(c.Listen.TLS.CASecretFile)
		if err != nil {
			return nil, fmt.Errorf("read listen.tls.ca_secret_file: %w", err)
		}
		next = issuance{authority: authorities[0], configured: configuredHosts(c), at: time.Now().Round(0)}
		addresses, _ := i.addresses() // The next renewal adds them.
		next.hosts = withAddresses(next.configured, addresses)
		if pair, err = next.authority.Issue(next.hosts, next.at); err != nil {
			return nil, err
		}
	}
	return func() {
		i.mu.Lock()
		defer i.mu.Unlock()
		if next.authority != nil && next.sameAs(i.mu.issuance) { // A browser's exception for the certificate stays valid.
			return
		}
		if i.mu.issuance = next; pair != nil { // Otherwise a handshake that has begun may still need the old one.
			i.current.Store(pair)
		}
	}, nil
}

func (s issuance) sameAs(o issuance) bool {
	return o.authority != nil && slices.Equal(s.authority.PEM(), o.authority.PEM()) && slices.Equal(s.configured, o.configured) && slices.Equal(s.hosts, o.hosts)
}

// renew replaces the certificate if it is old, if the clock has been set back, or if the host's addresses have changed.
func (i *issuer) renew(now time.Time) (renewed bool, err error) {
	i.mu.Lock()
	next := i.mu.issuance
	i.mu.Unlock()
	if next.authority == nil {
		return false, nil
	}
	was := next
	addresses, listErr := i.addresses()
	if listErr == nil {
		next.hosts = withAddresses(next.configured, addresses)
	}
	if age := now.Sub(was.at); age > -time.Hour && age < renewAfter && slices.Equal(next.hosts, was.hosts) {
		return false, listErr
	}
	next.at = now.Round(0)
	pair, err := next.authority.Issue(next.hosts, now)
	i.mu.Lock()
	defer i.mu.Unlock()
	if renewed = err == nil && i.mu.authority == was.authority; renewed { // Otherwise a reload has issued a newer one.
		i.mu.issuance = next
		i.current.Store(pair)
	}
	return renewed, errors.Join(err, listErr)
}

// renewCertificate keeps the certificate from the cluster's CA up to date, until ctx is canceled.
func (m *member) renewCertificate(ctx context.Context) error {
	ticker := time.NewTicker(certificateInterval)
	defer ticker.Stop()
	for failing := false; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}
		renewed, err := m.issuer.renew(time.Now())
		if renewed {
			m.log.Info("certificate for clients renewed", "until", m.issuer.Certificate().Leaf.NotAfter)
		}
		if err != nil && !failing {
			m.log.Error("cannot update the certificate for clients; the old one stays in use", "error", err)
		}
		failing = err != nil
	}
}

// configuredHosts returns the names and addresses at which clients reach this member according to its configuration.
func configuredHosts(c *configs.Config) []string {
	hostname, _ := os.Hostname() // The other names remain.
	short, _, _ := strings.Cut(hostname, ".")
	hosts := append(strings.Fields(string(c.Listen.TLS.Names)), "localhost", hostname, short, c.Name)
	own := []string{c.Listen.Address, c.Listen.ReadOnly}
	if m := c.Member(); m != nil {
		own = append(own, m.Addresses()...)
	}
	for _, b := range c.Backends {
		if b.Agent == c.Name {
			own = append(own, b.Address)
		}
	}
	for _, address := range own {
		if host, _, err := net.SplitHostPort(address); err == nil {
			hosts = append(hosts, host)
		}
	}
	for _, v := range c.VIP {
		address, _, _ := strings.Cut(v.Address, "/")
		hosts = append(hosts, address)
	}
	return slices.DeleteFunc(hosts, func(host string) bool { return !admission.IsCertificateName(host) })
}

// withAddresses returns a sorted list of the hosts and of the addresses of the interfaces, except link-local ones.
func withAddresses(hosts []string, addresses []net.Addr) []string {
	all := slices.Clone(hosts)
	for _, a := range addresses {
		if p, err := netip.ParsePrefix(a.String()); err == nil && !p.Addr().IsLinkLocalUnicast() {
			all = append(all, p.Addr().String())
		}
	}
	for i, host := range all { // A virtual IP must have one spelling, whether or not this host holds it.
		if ip, err := netip.ParseAddr(host); err == nil {
			all[i] = ip.String()
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}
