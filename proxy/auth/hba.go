package auth

import (
	"crypto/x509"
	"fmt"
	"net/netip"
	"regexp"

	"github.com/jackc/pgerrcode"
)

// Method is an authentication method of pg_hba.conf.
type Method uint8

// The methods that pgproxy knows.
const (
	MethodUnknown Method = iota
	MethodReject
	MethodTrust
	MethodPassword
	MethodMD5
	MethodSCRAM
	MethodCert
	MethodPeer
	MethodLDAP
)

var methodNames = []string{"unknown", "reject", "trust", "password", "md5", "scram-sha-256", "cert", "peer", "ldap"}

// String returns the word that stands in pg_hba.conf.
func (m Method) String() string { return methodNames[m] }

// GivesKey tells if the method leaves something that logs the client in on a
// backend. For the others the password file has to.
func (m Method) GivesKey() bool {
	switch m {
	case MethodPassword, MethodMD5, MethodSCRAM, MethodLDAP:
		return true
	case MethodReject, MethodTrust, MethodCert, MethodPeer, MethodUnknown:
	}
	return false
}

// ClientCert is the option clientcert of a hostssl rule.
type ClientCert uint8

// The values of clientcert. The zero value is "not given".
const (
	ClientCertNone       ClientCert = iota
	ClientCertVerifyCA              // a valid certificate is needed
	ClientCertVerifyFull            // and its common name is the user's
)

// ClientName is the option clientname of a hostssl rule: what of a certificate is compared with the user's name.
type ClientName uint8

// The values of clientname.
const (
	ClientNameCN ClientName = iota // the common name
	ClientNameDN                   // the whole subject, as RFC 2253 writes it
)

// ConnInfo is what the startup phase knows of a client before authentication.
type ConnInfo struct {
	Local       bool              // a Unix socket
	Remote      netip.Addr        // of a TCP client
	TLS         bool              // encrypted
	Binding     ChannelBinding    // of the certificate we showed; nil: none
	ClientCert  *x509.Certificate // the client's leaf certificate, verified; nil: none
	PeerUser    func() string     // finds out the OS user at the other end of a Unix socket, "": unknown; nil: there is none
	User        string
	Database    string
	Replication bool // physical replication (replication=true); a logical one names a database and is false
}

// Rule is what a line of pg_hba.conf asks of a client.
type Rule struct {
	Method     Method
	ClientCert ClientCert
	ClientName ClientName
	Map        string // of pg_ident.conf; "": the names must be equal
	File       string
	Line       int
	Implicit   bool   // no line matched; Method is MethodReject
	Hint       string // for a client that is refused

	ldap *ldapDirectory // of MethodLDAP
}

// HBA holds the rules of a pg_hba.conf. It is immutable.
type HBA struct {
	entries []entry

	// interfaces returns the addresses of this host with their networks, for
	// samehost and samenet. PostgreSQL asks at each connection too: addresses
	// come and go.
	interfaces func() ([]netip.Prefix, error)
}

// entry is one line.
type entry struct {
	rule      Rule
	transport transport
	databases []nameMatch
	users     []nameMatch
	address   addressMatch
}

// transport is the first field of a line.
type transport uint8

const (
	transportUnknown transport = iota
	transportLocal
	transportHost // with and without TLS
	transportHostSSL
	transportHostNoSSL
	transportHostGSSEnc // never matches: GSS encryption is refused at startup
)

func (t transport) matches(c ConnInfo) bool {
	switch t {
	case transportLocal:
		return c.Local
	case transportHost:
		return !c.Local
	case transportHostSSL:
		return !c.Local && c.TLS
	case transportHostNoSSL:
		return !c.Local && !c.TLS
	case transportHostGSSEnc, transportUnknown:
	}
	return false
}

// nameMatch is one element of a database or user list.
type nameMatch struct {
	kind  nameKind
	name  string
	regex *regexp.Regexp
}

type nameKind uint8

const (
	nameUnknown nameKind = iota
	nameAll
	nameExact
	nameRegex
	nameSameUser
	nameReplication
	nameMember      // +role: a member of the role
	nameSameRole    // a member of the role that is called like the database
	namePgproxyRole // a role that is pgproxy's own, unless it is a superuser; only in the built-in rules
	namePrivileged  // who can read or copy everything; only in the built-in rules
)

// addressKind is the kind of the address field.
type addressKind uint8

const (
	addressNone addressKind = iota // local lines have none
	addressAll
	addressRange
	addressSameHost
	addressSameNet
	addressName // a host name, or with a dot in front all in that domain
)

// addressMatch is the address field. A range keeps its mask as an address
// because PostgreSQL takes any mask, contiguous or not.
type addressMatch struct {
	kind       addressKind
	base, mask netip.Addr
	name       string
}

// NamesOtherHosts reports that a line is for a client of another host.
func (h *HBA) NamesOtherHosts() bool {
	for _, e := range h.entries {
		switch a := e.address; {
		case a.kind == addressNone, a.kind == addressSameHost, a.kind == addressName && a.name == "localhost":
		case a.kind == addressRange && a.base.IsLoopback() && a.mask.AsSlice()[0] == 0xff:
		default:
			return true
		}
	}
	return false
}

// reject returns the error of a connection that the rules do not let in, with
// the texts of ClientAuthentication in PostgreSQL 15.
func (r Rule) reject(c ConnInfo) *Error {
	encryption := "no encryption"
	if c.TLS {
		encryption = "SSL encryption"
	}
	host := "[local]"
	if !c.Local {
		host = c.Remote.Unmap().String()
	}
	e := &Error{Code: pgerrcode.InvalidAuthorizationSpecification, Hint: r.Hint, Routine: "ClientAuthentication"}
	switch {
	case r.Implicit && c.Replication:
		e.Message = fmt.Sprintf("no pg_hba.conf entry for replication connection from host \"%s\", user \"%s\", %s", host, c.User, encryption)
	case r.Implicit:
		e.Message = fmt.Sprintf("no pg_hba.conf entry for host \"%s\", user \"%s\", database \"%s\", %s", host, c.User, c.Database, encryption)
	case c.Replication:
		e.Message = fmt.Sprintf("pg_hba.conf rejects replication connection for host \"%s\", user \"%s\", %s", host, c.User, encryption)
	default:
		e.Message = fmt.Sprintf("pg_hba.conf rejects connection for host \"%s\", user \"%s\", database \"%s\", %s", host, c.User, c.Database, encryption)
	}
	if !r.Implicit {
		e.Log = r.matched()
	}
	return e
}

// matched names the line for the log.
func (r Rule) matched() string {
	return fmt.Sprintf("connection matched %s line %d, method %s", r.File, r.Line, r.Method)
}
