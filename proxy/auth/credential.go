package auth

import (
	"crypto/subtle"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
)

// CredentialKind is the kind of secret in a Credential. It determines which authentication methods the
// Credential supports.
type CredentialKind uint8

// These are the kinds of credentials. The zero value is invalid.
const (
	CredentialUnknown  CredentialKind = iota
	CredentialNone                    // the client's method yielded no secret; see WithPassfile
	CredentialMD5                     // an md5 verifier
	CredentialSCRAM                   // ClientKey and ServerKey
	CredentialPassword                // a plaintext password
	// CredentialLDAP is a plaintext password that an LDAP server has verified. The role's password in
	// PostgreSQL may be different.
	CredentialLDAP
)

var credentialKindWords = []string{"unknown", "none", "md5", "scram-sha-256", "password", "password of an LDAP directory"}

// String returns the name of the kind, for log messages.
func (k CredentialKind) String() string { return credentialKindWords[k] }

// ErrNoCredential means that the credential does not support the authentication method that the server
// requests.
var ErrNoCredential = errors.New("no credential for the authentication method that the server requests")

// ErrOtherVerifier means that the client authenticated against a different kind of password verifier (md5 or
// SCRAM) than the server has, which indicates a password change. It wraps ErrNoCredential.
var ErrOtherVerifier = fmt.Errorf("%w", ErrNoCredential)

// Credential is the secret obtained from a client's authentication, with which pgproxy logs the session in to
// backends. It is kept only in memory, prints only its kind, and is safe for concurrent use.
type Credential struct {
	Kind CredentialKind

	password string
	md5      string // md5 verifier, as 32 hexadecimal digits

	hasher *hasher // limits concurrent key derivations; nil means no limit

	// role gives access to the newest credential of the role whose password this credential matched. All
	// credentials of that role share it. It is nil if no role's password was checked.
	role    atomic.Pointer[roleKeys]
	refused atomic.Bool // true if the last server that was tried rejected this credential

	// keys holds the SCRAM keys. A CredentialSCRAM has exactly one set. A plaintext password caches up to
	// maxKeys recently derived sets, because one password file entry may serve many roles, each with its own
	// salt.
	keys struct {
		sync.Mutex
		known []SCRAMKeys
	}
}

// maxKeys limits the number of SCRAM key sets that one password credential caches.
const maxKeys = 64

// NewPasswordCredential returns a Credential for a plaintext password.
func NewPasswordCredential(password string) *Credential {
	return &Credential{Kind: CredentialPassword, password: password}
}

func newSCRAMCredential(keys SCRAMKeys) *Credential {
	c := &Credential{Kind: CredentialSCRAM}
	c.cacheKeys(keys)
	return c
}

func newMD5Credential(verifier string) *Credential {
	return &Credential{Kind: CredentialMD5, md5: verifier}
}

// String returns only the kind, so that the secret is never printed.
func (c *Credential) String() string { return "credential(" + c.Kind.String() + ")" }

// GoString returns only the kind, so that the secret is never printed.
func (c *Credential) GoString() string { return "auth.Credential(" + c.Kind.String() + ")" }

// LogValue returns only the kind, so that the secret is never logged.
func (c *Credential) LogValue() slog.Value { return slog.StringValue(c.Kind.String()) }

// WithPassfile falls back to the password file p for a client that proved no PostgreSQL password
// (CredentialNone or CredentialLDAP). It returns the credential of the matching entry. For other clients, or
// if no entry matches, it returns c. p may be nil. For physical replication, database is "replication", as in
// libpq.
func (c *Credential) WithPassfile(p *Passfile, host, port, database, user string) *Credential {
	if c.Kind != CredentialNone && c.Kind != CredentialLDAP {
		return c
	}
	if found := p.find(host, port, &database, &user); found != nil {
		return found.credential
	}
	return c
}

// Equal reports whether both credentials have the same kind and secret. If so, a server connection opened
// with one may serve a client that has the other.
func (c *Credential) Equal(o *Credential) bool {
	if c == o {
		return true
	}
	if c == nil || o == nil || c.Kind != o.Kind {
		return false
	}
	switch c.Kind {
	case CredentialNone:
		return true
	case CredentialMD5:
		return subtle.ConstantTimeCompare([]byte(c.md5), []byte(o.md5)) == 1
	case CredentialSCRAM:
		// The keys of a SCRAM credential never change, so no lock is needed.
		return c.keys.known[0].equal(o.keys.known[0])
	case CredentialPassword, CredentialLDAP:
		return subtle.ConstantTimeCompare([]byte(c.password), []byte(o.password)) == 1
	case CredentialUnknown:
	}
	return false
}

// cacheKeys adds keys to the cache, and evicts the oldest entry if the cache is full.
func (c *Credential) cacheKeys(keys SCRAMKeys) {
	c.keys.Lock()
	defer c.keys.Unlock()
	if len(c.keys.known) >= maxKeys {
		c.keys.known = slices.Delete(c.keys.known, 0, 1)
	}
	c.keys.known = append(c.keys.known, keys)
}

func (c *Credential) cachedKeys(salt []byte, iterations int) (SCRAMKeys, bool) {
	c.keys.Lock()
	defer c.keys.Unlock()
	for _, keys := range c.keys.known {
		if keys.matches(salt, iterations) {
			return keys, true
		}
	}
	return SCRAMKeys{}, false
}

// keysFor returns the SCRAM keys for a server's salt and iteration count, deriving them from the password if
// necessary. It returns ErrKeyMismatch if c holds only keys for a different verifier.
func (c *Credential) keysFor(salt []byte, iterations int) (SCRAMKeys, error) {
	if keys, ok := c.cachedKeys(salt, iterations); ok {
		return keys, nil
	}
	if c.Kind == CredentialSCRAM {
		return SCRAMKeys{}, ErrKeyMismatch
	}
	// Limit the cost of deriving keys from an LDAP password. For a password that was checked against the
	// role's verifier, hasher.check has already applied this limit.
	if c.Kind == CredentialLDAP && iterations > maxCheckIterations {
		return SCRAMKeys{}, fmt.Errorf("the server requests %d SCRAM iterations, but the limit is %d", iterations, maxCheckIterations)
	}
	if c.hasher != nil {
		c.hasher.slots <- struct{}{}
		defer func() { <-c.hasher.slots }()
		if keys, ok := c.cachedKeys(salt, iterations); ok { // another login may have derived the keys during the wait
			return keys, nil
		}
	}
	keys, err := deriveKeys(c.password, salt, iterations)
	if err != nil {
		return SCRAMKeys{}, err
	}
	c.cacheKeys(keys)
	return keys, nil
}
