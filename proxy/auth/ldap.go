package auth

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/go-ldap/ldap/v3"
)

// Bounds of what a directory may cost.
const (
	ldapTimeout       = 10 * time.Second // of one login, with its wait for a place
	ldapMaxConcurrent = 32               // logins that ask at the same time, by one line of pg_hba.conf
	ldapMaxRead       = 256 << 10        // bytes that a directory may send for one login, certificates too
)

// ldapDirectory is who answers for the passwords of a line with method ldap (PostgreSQL, CheckLDAPAuth). It
// holds what its options say, and prints as redacted.
type ldapDirectory struct {
	servers []string // names or addresses, tried in their order; none: those that DNS has for baseDN
	port    string
	secure  ldapSecurity

	prefix, suffix string      // around the user's name, to bind as; without search
	search         *ldapSearch // nil: the name that the user binds as is known

	slots   chan struct{}
	timeout time.Duration // with one login
}

// ldapSecurity is how a connection to a directory is encrypted.
type ldapSecurity uint8

const (
	ldapPlain    ldapSecurity = iota
	ldapStartTLS              // from the first answer on
	ldapTLS                   // from the start
)

// ldapSearch finds the name that a user binds as.
type ldapSearch struct {
	bindDN, bindPassword string // who searches; empty: anybody may
	baseDN               string
	scope                int
	filter               string // $username stands for the user
}

// String returns nothing of it: it may have a password.
func (l *ldapDirectory) String() string { return "ldap directory" }

// GoString returns nothing of it.
func (l *ldapDirectory) GoString() string { return "auth.ldapDirectory" }

// verify asks the directory whether the password is the user's. The error says why it does not count, for the
// log only, and has no password.
func (l *ldapDirectory) verify(ctx context.Context, dir Directory, user, password string) error {
	if user == "" || password == "" {
		return errors.New("without a name and a password a directory lets everybody in") // RFC 4513, 5.1.2
	}
	ctx, cancel := context.WithTimeout(ctx, l.timeout)
	defer cancel()
	select {
	case l.slots <- struct{}{}:
		defer func() { <-l.slots }()
	case <-ctx.Done():
		return errors.New("the LDAP directory is too slow for all who log in")
	}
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

// find returns the name of the one entry that is the user's.
func (s *ldapSearch) find(conn *ldap.Conn, user string) (string, error) {
	_, err := conn.SimpleBind(&ldap.SimpleBindRequest{Username: s.bindDN, Password: s.bindPassword, AllowEmptyPassword: true})
	if err != nil {
		why := err.Error()
		if s.bindPassword != "" {
			why = strings.ReplaceAll(why, s.bindPassword, "***")
		}
		return "", fmt.Errorf("LDAP login as %q to search: %s", s.bindDN, why)
	}
	filter := strings.ReplaceAll(s.filter, ldapUserName, ldap.EscapeFilter(user))
	found, err := conn.Search(&ldap.SearchRequest{
		BaseDN: s.baseDN, Scope: s.scope, Filter: filter, Attributes: []string{"1.1"}, // none
		SizeLimit: 2, EnforceSizeLimit: true, TimeLimit: int(ldapTimeout / time.Second),
	})
	switch {
	case found != nil && len(found.Entries) > 1:
		return "", fmt.Errorf("LDAP search for %s finds more than one entry", filter)
	case err != nil:
		return "", fmt.Errorf("LDAP search for %s: %w", filter, err)
	case len(found.Entries) == 0 || found.Entries[0].DN == "": // the name "" would be anybody's
		return "", fmt.Errorf("LDAP search for %s finds nobody", filter)
	}
	return found.Entries[0].DN, nil
}

// ldapConn is a connection whose owner ends it.
type ldapConn struct {
	*ldap.Conn
	socket net.Conn
}

// endWith has everything on the connection fail when ctx ends, until the function is called that it returns.
func (c *ldapConn) abortOnCancel(ctx context.Context) (release func()) {
	stop := context.AfterFunc(ctx, func() { _ = c.socket.SetDeadline(time.Unix(1, 0)) })
	return func() { stop() }
}

func (c *ldapConn) end() { _ = c.Close() }

// connect returns a connection to the first server that takes one. Each has its share of the time.
func (l *ldapDirectory) connect(ctx context.Context, dir Directory) (*ldapConn, error) {
	addresses, err := l.addresses(ctx, dir)
	if err != nil {
		return nil, err
	}
	deadline, _ := ctx.Deadline()
	var errs []error
	for i, address := range addresses {
		share := time.Until(deadline) / time.Duration(len(addresses)-i+1) // one is for the questions
		conn, err := l.dial(ctx, address, share, dir.Authorities)
		if err == nil {
			return conn, nil
		}
		errs = append(errs, fmt.Errorf("connect to the LDAP server %s: %w", address, err))
	}
	return nil, errors.Join(errs...)
}

func (l *ldapDirectory) dial(ctx context.Context, address string, timeout time.Duration, authorities *x509.CertPool) (*ldapConn, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	socket, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	socket = &limitedConn{Conn: socket, left: ldapMaxRead}
	host, _, _ := net.SplitHostPort(address)
	config := &tls.Config{ServerName: host, RootCAs: authorities}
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
			err = ctx.Err() // then the socket's time may be over
		}
		if err != nil {
			conn.end()
			return nil, err
		}
	}
	return conn, nil
}

// addresses returns the servers with their ports.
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
		return nil, fmt.Errorf("DNS has no LDAP server of %s", domain)
	}
	return found, nil
}

// ldapDomain returns the domain that a name ends in, as in dc=example,dc=net; "": in none.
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

// boundedConn fails when the peer has sent too much.
type limitedConn struct {
	net.Conn
	left int
}

func (c *limitedConn) Read(b []byte) (int, error) {
	if c.left <= 0 {
		return 0, errors.New("the answer is too long")
	}
	n, err := c.Conn.Read(b[:min(len(b), c.left)])
	c.left -= n
	return n, err
}
