package auth

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/go-ldap/ldap/v3"

	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/host/cpulimit"
)

// These limits keep a slow or faulty LDAP server from tying up resources.
const (
	ldapTimeout       = 10 * time.Second // for one login, including the wait for a free slot
	ldapMaxConcurrent = 32               // concurrent logins for each pg_hba.conf line
	ldapMaxRead       = 256 << 10        // bytes read from the server for one login, including certificates
)

// ldapDirectory holds the options of an ldap rule and verifies passwords, like PostgreSQL's CheckLDAPAuth. It
// is redacted when printed.
type ldapDirectory struct {
	servers []string // hosts to try in order; if empty, DNS SRV records for baseDN are used
	port    string
	secure  ldapSecurity

	prefix, suffix string      // surround the user name to form the DN in simple bind mode
	search         *ldapSearch // settings for search+bind mode; nil in simple bind mode

	slots   chan struct{}
	timeout time.Duration // time limit for one login
}

// ldapSecurity selects how a connection to an LDAP server is encrypted.
type ldapSecurity uint8

const (
	ldapPlain    ldapSecurity = iota
	ldapStartTLS              // upgraded to TLS with StartTLS
	ldapTLS                   // TLS from the start (ldaps)
)

// ldapSearch holds the settings for finding a user's DN in search+bind mode.
type ldapSearch struct {
	bindDN, bindPassword string // credentials for the search; empty for an anonymous bind
	baseDN               string
	scope                int
	filter               string // $username is replaced with the user name
}

// String returns a fixed text, because the options may include a password.
func (l *ldapDirectory) String() string { return "ldap directory" }

// GoString returns a fixed text, because the options may include a password.
func (l *ldapDirectory) GoString() string { return "auth.ldapDirectory" }

// verify checks the user's password with the LDAP server. The error is meant only for the pgproxy log and
// contains no password.
func (l *ldapDirectory) verify(ctx context.Context, dir Directory, user, password string) error {
	if user == "" || password == "" {
		// LDAP would treat this as an unauthenticated bind, which can succeed without checking a password
		// (RFC 4513, section 5.1.2).
		return errors.New("an empty user name or password is not allowed, because LDAP would treat it as an anonymous bind")
	}
	ctx, cancel := context.WithTimeout(ctx, l.timeout)
	defer cancel()
	switch err := cpulimit.Wait(ctx, l.slots); {
	case errors.Is(err, cpulimit.ErrLeft):
		return err
	case err != nil:
		return errors.New("timed out waiting for other LDAP logins to finish; the LDAP server is too slow")
	}
	defer func() { <-l.slots }()
	conn, err := l.connect(ctx, dir)
	if err != nil {
		return err
	}
	defer conn.end()
	defer conn.abortOnCancel(ctx)()
	name := l.prefix + ldap.EscapeDN(user) + l.suffix
	if l.search != nil {
		if name, err = l.search.find(conn.Conn, user); err != nil {
			return err
		}
	}
	if err := conn.Bind(name, password); err != nil {
		return fmt.Errorf("LDAP login as %q: %s", name, strings.ReplaceAll(err.Error(), password, "***"))
	}
	return nil
}

// find searches for the user's entry and returns its DN. It fails unless exactly one entry matches.
func (s *ldapSearch) find(conn *ldap.Conn, user string) (string, error) {
	_, err := conn.SimpleBind(&ldap.SimpleBindRequest{Username: s.bindDN, Password: s.bindPassword, AllowEmptyPassword: true})
	if err != nil {
		why := err.Error()
		if s.bindPassword != "" {
			why = strings.ReplaceAll(why, s.bindPassword, "***")
		}
		return "", fmt.Errorf("LDAP login as %q for the search: %s", s.bindDN, why)
	}
	filter := strings.ReplaceAll(s.filter, ldapUserName, ldap.EscapeFilter(user))
	found, err := conn.Search(&ldap.SearchRequest{
		BaseDN: s.baseDN, Scope: s.scope, Filter: filter, Attributes: []string{"1.1"}, // "1.1" requests no attributes
		SizeLimit: 2, EnforceSizeLimit: true, TimeLimit: int(ldapTimeout / time.Second),
	})
	switch {
	case found != nil && len(found.Entries) > 1:
		return "", fmt.Errorf("LDAP search for %s found more than one entry", filter)
	case err != nil:
		return "", fmt.Errorf("LDAP search for %s: %w", filter, err)
	case len(found.Entries) == 0 || found.Entries[0].DN == "": // an empty DN would result in an anonymous bind
		return "", fmt.Errorf("LDAP search for %s found no entry", filter)
	}
	return found.Entries[0].DN, nil
}

// ldapConn is an LDAP connection together with its underlying socket.
type ldapConn struct {
	*ldap.Conn
	socket net.Conn
}

// abortOnCancel makes all I/O on the connection fail when ctx ends. The returned function stops watching ctx.
func (c *ldapConn) abortOnCancel(ctx context.Context) (release func()) {
	stop := context.AfterFunc(ctx, func() { _ = c.socket.SetDeadline(time.Unix(1, 0)) })
	return func() { stop() }
}

func (c *ldapConn) end() { _ = c.Close() }

// connect tries the servers in order and returns the first connection that succeeds. Each attempt gets a
// share of the remaining time.
func (l *ldapDirectory) connect(ctx context.Context, dir Directory) (*ldapConn, error) {
	addresses, err := l.addresses(ctx, dir)
	if err != nil {
		return nil, err
	}
	deadline, _ := ctx.Deadline()
	var errs []error
	for i, address := range addresses {
		// Divide the remaining time equally among the servers that are left, plus one share for the bind and
		// search.
		share := time.Until(deadline) / time.Duration(len(addresses)-i+1)
		conn, err := l.dial(ctx, address, share, dir)
		if err == nil {
			return conn, nil
		}
		errs = append(errs, fmt.Errorf("connect to the LDAP server %s: %w", address, err))
	}
	return nil, errors.Join(errs...)
}

func (l *ldapDirectory) dial(ctx context.Context, address string, timeout time.Duration, dir Directory) (*ldapConn, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	socket, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	socket = &limitedConn{Conn: socket, left: ldapMaxRead}
	host, _, _ := net.SplitHostPort(address)
	config := dir.tlsConfig(address, host)
	on := socket
	if l.secure == ldapTLS {
		encrypted := tls.Client(socket, config)
		if err := encrypted.HandshakeContext(ctx); err != nil {
			_ = socket.Close()
			return nil, err
		}
		on = encrypted
	}
	conn := &ldapConn{Conn: ldap.NewConn(on, l.secure == ldapTLS), socket: socket}
	conn.Start()
	if l.secure == ldapStartTLS {
		release := conn.abortOnCancel(ctx)
		err := conn.StartTLS(config)
		release()
		if err == nil {
			// If ctx ended during StartTLS, abortOnCancel may have made the socket unusable, even though
			// StartTLS succeeded.
			err = ctx.Err()
		}
		if err != nil {
			conn.end()
			return nil, err
		}
	}
	return conn, nil
}

// tlsConfig returns the configuration for a handshake with an LDAP server. It repeats the standard verification in
// order to record its result, because the LDAP library reduces the error of StartTLS to a text.
func (d Directory) tlsConfig(address, host string) *tls.Config {
	return &tls.Config{ServerName: host, InsecureSkipVerify: true, VerifyConnection: func(s tls.ConnectionState) error {
		chains, err := certfile.Verify(s.PeerCertificates, d.Authorities)
		if err == nil {
			err = s.PeerCertificates[0].VerifyHostname(host)
		}
		if err != nil {
			err = &tls.CertificateVerificationError{UnverifiedCertificates: s.PeerCertificates, Err: err}
		}
		if d.Certificates != nil {
			d.Certificates.Note(address, chains, err)
		}
		return err
	}}
}

// addresses returns the host:port of each LDAP server, from the rule's options or from DNS SRV records.
func (l *ldapDirectory) addresses(ctx context.Context, dir Directory) ([]string, error) {
	var found []string
	for _, s := range l.servers {
		found = append(found, net.JoinHostPort(s, l.port))
	}
	if found != nil {
		return found, nil
	}
	domain := ldapDomain(l.search.baseDN)
	_, records, err := dir.resolver().LookupSRV(ctx, "ldap", "tcp", domain)
	if err != nil {
		return nil, fmt.Errorf("find the LDAP servers of %s: %w", domain, err)
	}
	for _, r := range records {
		found = append(found, net.JoinHostPort(strings.TrimSuffix(r.Target, "."), fmt.Sprint(r.Port)))
	}
	if found == nil {
		return nil, fmt.Errorf("DNS lists no LDAP server for %s", domain)
	}
	return found, nil
}

// ldapDomain returns the DNS domain formed by the trailing dc components of a DN, such as "example.net" for
// dc=example,dc=net. It returns "" if there are none.
func ldapDomain(dn string) string {
	name, err := ldap.ParseDN(dn)
	if err != nil {
		return ""
	}
	var labels []string
	for _, r := range name.RDNs {
		if len(r.Attributes) == 1 && strings.EqualFold(r.Attributes[0].Type, "dc") {
			labels = append(labels, r.Attributes[0].Value)
		} else {
			labels = nil
		}
	}
	return strings.Join(labels, ".")
}

// limitedConn is a connection whose reads fail after a fixed number of bytes.
type limitedConn struct {
	net.Conn
	left int
}

func (c *limitedConn) Read(b []byte) (int, error) {
	if c.left <= 0 {
		return 0, errors.New("the LDAP response is too long")
	}
	n, err := c.Conn.Read(b[:min(len(b), c.left)])
	c.left -= n
	return n, err
}
