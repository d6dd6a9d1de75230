package auth

import (
	"crypto"
	_ "crypto/sha256" // the hashes that certificates are signed with
	_ "crypto/sha512"
	"crypto/x509"
)

// endpointBindingName is the only channel binding type that PostgreSQL supports.
const endpointBindingName = "tls-server-end-point"

// ChannelBinding is the tls-server-end-point data of a TLS connection, which is a hash of the server's
// certificate. It is nil if channel binding is unavailable.
type ChannelBinding []byte

// EndpointBinding returns the channel binding data for a server's leaf certificate. It hashes the certificate
// with the hash function of its signature algorithm, but uses SHA-256 instead of MD5 and SHA-1 (RFC 5929,
// section 4.1). It returns nil if the algorithm is unknown or has no single hash function, like Ed25519.
// SCRAM-SHA-256-PLUS is then neither offered nor selected.
func EndpointBinding(leaf *x509.Certificate) ChannelBinding {
	var h crypto.Hash
	switch leaf.SignatureAlgorithm {
	case x509.MD5WithRSA, x509.SHA1WithRSA, x509.DSAWithSHA1, x509.ECDSAWithSHA1,
		x509.SHA256WithRSA, x509.DSAWithSHA256, x509.ECDSAWithSHA256, x509.SHA256WithRSAPSS:
		h = crypto.SHA256
	case x509.SHA384WithRSA, x509.ECDSAWithSHA384, x509.SHA384WithRSAPSS:
		h = crypto.SHA384
	case x509.SHA512WithRSA, x509.ECDSAWithSHA512, x509.SHA512WithRSAPSS:
		h = crypto.SHA512
	default:
		return nil
	}
	d := h.New()
	d.Write(leaf.Raw)
	return d.Sum(nil)
}
