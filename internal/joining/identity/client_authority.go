package identity

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net/netip"
	"time"
)

// clientAuthorityInfo is the HKDF info string for the key of a ClientAuthority. Neither it nor the CA's subject and key
// identifier may change, because clients store the CA certificate.
const clientAuthorityInfo = "pgproxy client authority 1"

// A certificate for clients is valid from clockSkew before it is issued until validity after that.
const (
	clockSkew = 7 * 24 * time.Hour
	validity  = 90 * 24 * time.Hour
)

// A ClientAuthority is the CA with which PostgreSQL clients verify the members. It uses ECDSA with P-256, because
// browsers do not support Ed25519, and SCRAM's channel binding is not defined for it. It is immutable.
type ClientAuthority struct {
	certificate *x509.Certificate
	key         *ecdsa.PrivateKey
}

// NewClientAuthority derives a CA from secret. The same secret always yields the same certificate.
func NewClientAuthority(secret []byte) (*ClientAuthority, error) {
	if err := CheckLength(secret); err != nil {
		return nil, err
	}
	scalar, err := hkdf.Key(sha256.New, secret, nil, clientAuthorityInfo, 32)
	if err != nil {
		return nil, fmt.Errorf("derive the CA: %w", err)
	}
	key, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), scalar)
	if err != nil { // One secret in four billion yields a number above the order of the curve.
		return nil, fmt.Errorf("derive the CA: %w; generate another secret with pgproxy keygen", err)
	}
	public, err := key.PublicKey.Bytes()
	if err != nil {
		return nil, fmt.Errorf("derive the CA: %w", err)
	}
	id := sha256.Sum256(public)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1),
		// The subjects must differ, so that one file can hold the CAs of several clusters.
		Subject:               pkix.Name{CommonName: fmt.Sprintf("pgproxy CA %x", id[:8])},
		SubjectKeyId:          id[:20],
		NotBefore:             notBefore,
		NotAfter:              notAfter,
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	// Without a source of randomness, the signature is deterministic (RFC 6979).
	der, err := x509.CreateCertificate(nil, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("create the CA certificate: %w", err)
	}
	certificate, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("parse the CA certificate: %w", err)
	}
	return &ClientAuthority{certificate, key}, nil
}

// PEM returns the CA's certificate, which is public.
func (a *ClientAuthority) PEM() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.certificate.Raw})
}

// Issue returns a server certificate with a new key, for the given host names and IP addresses.
func (a *ClientAuthority) Issue(hosts []string, now time.Time) (*tls.Certificate, error) {
	template := &x509.Certificate{Subject: pkix.Name{CommonName: "pgproxy member"}, NotBefore: now.Add(-clockSkew), NotAfter: now.Add(validity)}
	var literals []string
	for _, host := range hosts {
		ip, err := netip.ParseAddr(host)
		if err != nil {
			template.DNSNames = append(template.DNSNames, host)
			continue
		}
		if template.IPAddresses = append(template.IPAddresses, ip.AsSlice()); ip.Is4() {
			literals = append(literals, host)
		}
	}
	// Before version 15, libpq compares an IP address only with the DNS names.
	template.DNSNames = append(template.DNSNames, literals...)
	return newServerCertificate(template, a)
}

// SelfSigned returns a server certificate with a new key and the given common name. It never expires in practice.
func SelfSigned(name string) (*tls.Certificate, error) {
	return newServerCertificate(&x509.Certificate{Subject: pkix.Name{CommonName: name}, NotBefore: notBefore, NotAfter: notAfter}, nil)
}

// newServerCertificate completes template, and signs it with issuer. If issuer is nil, the new key signs it.
func newServerCertificate(template *x509.Certificate, issuer *ClientAuthority) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate key: %w", err)
	}
	if issuer == nil {
		issuer = &ClientAuthority{template, key}
	}
	template.KeyUsage, template.ExtKeyUsage = x509.KeyUsageDigitalSignature, []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer.certificate, key.Public(), issuer.key)
	if err != nil {
		return nil, fmt.Errorf("create certificate: %w", err)
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("parse certificate: %w", err)
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, nil
}
