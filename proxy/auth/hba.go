package auth

import (
	"crypto/x509"
	"fmt"
	"net/netip"
	"regexp"
	"strings"

	"github.com/jackc/pgerrcode"
)

// Method is an authentication method of pg_hba.conf.
type Method uint8

// These are the supported authentication methods.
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

// String returns the method's name as written in pg_hba.conf.
func (m Method) String() string { return methodNames[m] }

// GivesKey reports whether the method yields a secret with which pgproxy can log in to a backend. For the
// other methods, the password must come from the password file.
func (m Method) GivesKey() bool {
	switch m {
	case MethodPassword, MethodMD5, MethodSCRAM, MethodLDAP:
		return true
	case MethodReject, MethodTrust, MethodCert, MethodPeer, MethodUnknown:
	}
	return false
}

// ClientCert is the clientcert option of a hostssl rule.
type ClientCert uint8

// These are the values of clientcert. The zero value means that the option is not set.
const (
	ClientCertNone       ClientCert = iota
	ClientCertVerifyCA              // the client must present a valid certificate
	ClientCertVerifyFull            // the certificate must be valid and its name must match the user
)

// ClientName is the clientname option of a hostssl rule. It selects the part of the certificate that is
// compared with the user name.
type ClientName uint8

// These are the values of clientname.
const (
	ClientNameCN ClientName = iota // the common name
	ClientNameDN                   // the whole subject, in RFC 2253 format
)

// ConnInfo describes a client connection before authentication.
type ConnInfo struct {
	Local      bool              // true for a Unix socket
	Remote     netip.Addr        // IP address of a TCP client
	TLS        bool              // true if the connection uses TLS
	Binding    ChannelBinding    // channel binding data of pgproxy's certificate, or nil
	ClientCert *x509.Certificate // the client's verified leaf certificate, or nil
	// PeerUser returns the OS user at the other end of a Unix socket, or "" if the user is unknown. It is nil
	// if the connection has no such user.
	PeerUser func() string
	User     string
	Database string
	// Replication is true for physical replication (replication=true). It is false for logical replication,
	// which names a database.
	Replication bool
}

// Rule is the authentication method and options of one line of pg_hba.conf.
type Rule struct {
	Method     Method
	ClientCert ClientCert
	ClientName ClientName
	// Map is the name of a user name map in pg_ident.conf. If it is empty, the OS user or certificate name
	// must equal the role name.
	Map      string
	File     string
	Line     int
	Implicit bool   // true if no line matched; Method is then MethodReject
	Hint     string // hint to send to a rejected client
	Advice   string // how the operator can admit a rejected client, for the pgproxy log

	ldap *ldapDirectory // set only for MethodLDAP
}

// HBA holds the rules of a pg_hba.conf. It is immutable.
type HBA struct {
	entries []entry
	listed  Listed

	// interfaces returns this host's addresses and their networks, for samehost and samenet. As in
	// PostgreSQL, it is called each time such a rule is checked, because the addresses can change.
	interfaces func() ([]netip.Prefix, error)
}

// entry is one parsed line of pg_hba.conf.
type entry struct {
	rule      Rule
	transport transport
	databases []nameMatch
	users     []nameMatch
	address   addressMatch
}

// transport is the connection type, the first field of a pg_hba.conf line.
type transport uint8

const (
	transportUnknown transport = iota
	transportLocal
	transportHost // TCP with or without TLS
	transportHostSSL
	transportHostNoSSL
	transportHostGSSEnc // never matches, because pgproxy refuses GSS encryption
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
	nameSameRole    // samerole: a member of the role with the database's name
	namePgproxyRole // one of pgproxy's own roles, unless it is a superuser; built-in rules only
	namePrivileged  // a role that can read or copy all data; built-in rules only
)

// addressKind is the kind of the address field.
type addressKind uint8

const (
	addressNone addressKind = iota // a local line has no address field
	addressAll
	addressRange
	addressSameHost
	addressSameNet
	addressName   // a host name, or a domain suffix if it starts with a dot
	addressListed // the keyword ListedNetworks
	addressNearby // Directory.Nearby, or else like samenet; built-in rules only
)

// addressMatch is the parsed address field. The mask of a range is stored as an address, because PostgreSQL
// also accepts noncontiguous masks.
type addressMatch struct {
	kind       addressKind
	base, mask netip.Addr
	name       string
}

// NamesOtherHosts reports whether any line can match a client on another host.
func (h *HBA) NamesOtherHosts() bool {
	for _, e := range h.entries {
		switch a := e.address; {
		case a.kind == addressNone, a.kind == addressSameHost, a.kind == addressName && a.name == "localhost":
		case a.kind == addressListed && len(h.listed.Networks) == 0:
		case a.kind == addressRange && a.base.IsLoopback() && a.mask.AsSlice()[0] == 0xff:
		default:
			return true
		}
	}
	return false
}

// reject returns the error for a connection that the rules reject. The texts are those of
// ClientAuthentication in PostgreSQL 15.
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
	if e.Log = r.Advice; !r.Implicit {
		e.Log = strings.TrimSuffix(r.matched()+"; "+r.Advice, "; ")
	}
	return e
}

// matched describes the matching line for the pgproxy log.
func (r Rule) matched() string {
	return fmt.Sprintf("connection matched %s line %d, method %s", r.File, r.Line, r.Method)
}
