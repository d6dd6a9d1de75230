package identity

import (
	"bytes"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/notify"
)

// MinSecret is the minimum length of a secret, in bytes. It only rules out short hand-typed secrets; those
// from pgproxy keygen are longer.
const MinSecret = 16

// maxName is the maximum length of a member name, in bytes (RFC 5280, ub-common-name).
const maxName = 64

const (
	// authorityInfo is the HKDF info string for the CA key (RFC 5869, section 3.2). It must not change,
	// because members with different strings reject each other.
	authorityInfo = "pgproxy member authority 1"

	// tokenInfo is the HKDF info string for the key that signs join tokens.
	tokenInfo = "pgproxy join tokens 1"

	// sumInfo is the HKDF info string for the key of Identity.Sum.
	sumInfo = "pgproxy compared values 1"

	// certificateHost is the DNS name in every member's certificate. It exists only because standard TLS
	// verification needs a name to check. The member name is in the certificate's subject.
	certificateHost = "member.pgproxy.invalid"
)

// Certificates are valid from notBefore to notAfter. They are always verified as of the fixed time verifyAt,
// regardless of the clock.
var (
	notBefore = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)
	verifyAt  = time.Date(2050, 1, 1, 0, 0, 0, 0, time.UTC)
	notAfter  = time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)
)

// Identity holds the TLS credentials of one member. It is safe for concurrent use.
type Identity struct {
	member  string
	active  atomic.Pointer[credentials]
	removed notify.Notifier
}

// credentials holds a member's certificate and the CAs that it trusts. It is immutable.
type credentials struct {
	authorities *x509.CertPool
	certificate tls.Certificate
	tokenKeys   [][]byte // one for each secret
	sumKey      []byte
}

// New returns the identity of the named member, with a certificate derived from secret. It trusts peers whose
// certificates derive from secret or from one of the other secrets.
func New(secret []byte, member string, others ...[]byte) (*Identity, error) {
	switch {
	case member == "":
		return nil, errors.New("the member name is empty")
	case len(member) > maxName:
		return nil, fmt.Errorf("member name of %d bytes is longer than %d", len(member), maxName)
	}
	i := &Identity{member: member}
	use, err := i.Prepare(secret, others...)
	if err != nil {
		return nil, err
	}
	use()
	return i, nil
}

// Prepare derives credentials from new secrets, and returns a function that activates them for new
// connections. That function cannot fail.
func (i *Identity) Prepare(secret []byte, others ...[]byte) (use func(), err error) {
	next := &credentials{authorities: x509.NewCertPool()}
	for n, s := range append([][]byte{secret}, others...) {
		if err := CheckLength(s); err != nil {
			return nil, err
		}
		authority, key, err := newAuthority(s)
		if err != nil {
			return nil, err
		}
		next.authorities.AddCert(authority)
		tokenKey, err := hkdf.Key(sha256.New, s, nil, tokenInfo, sha256.Size)
		if err != nil {
			return nil, fmt.Errorf("derive the key for join tokens: %w", err)
		}
		next.tokenKeys = append(next.tokenKeys, tokenKey)
		if n > 0 {
			continue
		}
		if next.sumKey, err = hkdf.Key(sha256.New, s, nil, sumInfo, sha256.Size); err != nil {
			return nil, fmt.Errorf("derive the key for comparisons: %w", err)
		}
		if next.certificate, err = newLeaf(authority, key, i.member); err != nil {
			return nil, err
		}
	}
	return func() {
		if old := i.active.Swap(next); old != nil && slices.ContainsFunc(old.tokenKeys, next.lacks) {
			i.removed.Notify()
		}
	}, nil
}

// lacks reports whether none of the secrets has the given token key.
func (c *credentials) lacks(tokenKey []byte) bool {
	return !slices.ContainsFunc(c.tokenKeys, func(own []byte) bool { return bytes.Equal(own, tokenKey) })
}

// SecretRemoved returns a channel that is closed when a secret next ceases to be trusted.
func (i *Identity) SecretRemoved() <-chan struct{} { return i.removed.Next() }

// Sum returns a hash of text that is keyed with the member's own secret.
func (i *Identity) Sum(text string) []byte {
	h := hmac.New(sha256.New, i.active.Load().sumKey)
	h.Write([]byte(text))
	return h.Sum(nil)
}

// CheckLength returns an error if secret is shorter than MinSecret.
func CheckLength(secret []byte) error {
	if len(secret) < MinSecret {
		return fmt.Errorf("secret of %d bytes is too short: generate one with pgproxy keygen", len(secret))
	}
	return nil
}

// Strong reports whether secret looks as random as the output of pgproxy keygen, that is, whether it is at
// least 32 bytes encoded in base64 or hexadecimal. This matters because anyone can obtain a member's
// certificate and use it to test guesses of the secret offline.
func Strong(secret string) bool {
	for _, decode := range []func(string) ([]byte, error){
		hex.DecodeString, base64.StdEncoding.DecodeString, base64.RawStdEncoding.DecodeString,
		base64.URLEncoding.DecodeString, base64.RawURLEncoding.DecodeString,
	} {
		if b, err := decode(secret); err == nil {
			return len(b) >= 32
		}
	}
	return false
}

// newAuthority derives the CA certificate and key from secret. The result is always the same, because Ed25519
// signatures are deterministic (RFC 8032, section 5.1.6).
func newAuthority(secret []byte) (*x509.Certificate, ed25519.PrivateKey, error) {
	seed, err := hkdf.Key(sha256.New, secret, nil, authorityInfo, ed25519.SeedSize)
	if err != nil {
		return nil, nil, fmt.Errorf("derive authority: %w", err)
	}
	key := ed25519.NewKeyFromSeed(seed)
	template := &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		Subject:               pkix.Name{CommonName: "pgproxy"},
		NotBefore:             notBefore,
		NotAfter:              notAfter,
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, nil, fmt.Errorf("make authority: %w", err)
	}
	authority, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, nil, fmt.Errorf("parse authority: %w", err)
	}
	return authority, key, nil
}

func newLeaf(authority *x509.Certificate, signer ed25519.PrivateKey, member string) (tls.Certificate, error) {
	public, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("make key: %w", err)
	}
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("make serial number: %w", err)
	}
	template := &x509.Certificate{
		SerialNumber: serial,
		Subject:      pkix.Name{CommonName: member},
		DNSNames:     []string{certificateHost},
		NotBefore:    notBefore,
		NotAfter:     notAfter,
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, authority, public, signer)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("make certificate: %w", err)
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, nil
}

// ServerTLS returns the TLS configuration for a listener that serves the given ALPN protocols (RFC 7301). It
// rejects a client that offers none of them. Each handshake uses the credentials that are active at that time
// (see Prepare).
func (i *Identity) ServerTLS(alpn ...string) *tls.Config {
	config := i.serverTLS(alpn)
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return i.serverTLS(alpn), nil }
	return config
}

func (i *Identity) serverTLS(alpn []string) *tls.Config {
	now := i.active.Load()
	return &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{now.certificate},
		ClientAuth:   tls.RequireAndVerifyClientCert,
		ClientCAs:    now.authorities,
		NextProtos:   alpn,
		Time:         verificationTime,
		// Members keep their connections open, so session tickets would only add another way to authenticate.
		SessionTicketsDisabled: true,
		// A large message must fill a packet even on a new connection, so that it tests the path.
		DynamicRecordSizingDisabled: true,
		VerifyConnection: func(s tls.ConnectionState) error {
			// crypto/tls accepts a client that offers no ALPN protocol at all.
			if len(alpn) > 0 && s.NegotiatedProtocol == "" {
				return errors.New("the client offered no ALPN protocol")
			}
			return nil
		},
	}
}

// GuestTLS returns the TLS configuration for one connection of a client that has no certificate. The caller must
// authenticate that client itself.
func (i *Identity) GuestTLS(alpn string) *tls.Config {
	config := i.serverTLS([]string{alpn})
	config.ClientAuth, config.ClientCAs = tls.NoClientCert, nil
	return config
}

// TokenKeys returns the keys that verify join tokens. The first one also signs them.
func (i *Identity) TokenKeys() [][]byte { return i.active.Load().tokenKeys }

// ClientTLS returns the TLS configuration for a client that uses the given ALPN protocol.
func (i *Identity) ClientTLS(alpn string) *tls.Config {
	now := i.active.Load()
	return &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{now.certificate},
		RootCAs:      now.authorities,
		ServerName:   certificateHost,
		NextProtos:   []string{alpn},
		Time:         verificationTime,
		VerifyConnection: func(s tls.ConnectionState) error {
			if s.NegotiatedProtocol != alpn {
				return fmt.Errorf("the server does not support the ALPN protocol %s", alpn)
			}
			return nil
		},
		DynamicRecordSizingDisabled: true, // see serverTLS
	}
}

func verificationTime() time.Time { return verifyAt }

// Peer returns the name of the member at the other end of a connection that uses ServerTLS or ClientTLS. It
// returns "" if the handshake is not complete.
func Peer(s tls.ConnectionState) string {
	if !s.HandshakeComplete || len(s.VerifiedChains) == 0 {
		return ""
	}
	return s.PeerCertificates[0].Subject.CommonName
}

// StillTrusts reports whether server, a result of ServerTLS, would accept the peer of an open connection now.
func StillTrusts(server *tls.Config, s tls.ConnectionState) bool {
	now, err := server.GetConfigForClient(nil)
	if err != nil || Peer(s) == "" {
		return false
	}
	_, err = s.PeerCertificates[0].Verify(x509.VerifyOptions{
		Roots: now.ClientCAs, CurrentTime: verifyAt, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	})
	return err == nil
}
