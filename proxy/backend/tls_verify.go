package backend

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/host/certfile"
)

// verifyServer verifies the server's certificate chain and, unless host is empty, that the certificate is
// valid for host. It returns all valid chains.
func verifyServer(certs []*x509.Certificate, roots *x509.CertPool, host string) ([][]*x509.Certificate, error) {
	if len(certs) == 0 {
		return nil, errors.New("the server has no certificate")
	}
	chains, err := certfile.Verify(certs, roots)
	if err == nil && host != "" {
		err = verifyHost(certs[0], host)
	}
	if err != nil { // Health checks recognize this error type as a response from a running server.
		return nil, &tls.CertificateVerificationError{UnverifiedCertificates: certs, Err: err}
	}
	return chains, nil
}

var commonNameOID = asn1.ObjectIdentifier{2, 5, 4, 3}

// verifyHost checks that cert is valid for host by the rules of libpq, which accepts more than package x509
// (manual, "Client Verification of Server Certificates"). An IP address is also compared with the DNS names.
// The first common name is used if the certificate has no subject alternative name of the same type as host.
func verifyHost(cert *x509.Certificate, host string) error {
	ip, names := net.ParseIP(host), slices.Clone(cert.DNSNames)
	if ip != nil && len(cert.IPAddresses) == 0 || ip == nil && len(cert.DNSNames) == 0 {
		for _, attribute := range cert.Subject.Names {
			if name, ok := attribute.Value.(string); ok && attribute.Type.Equal(commonNameOID) {
				names = append(names, name)
				break
			}
		}
	}
	if slices.ContainsFunc(names, func(name string) bool { return matchesHost(name, host) }) || slices.ContainsFunc(cert.IPAddresses, ip.Equal) {
		return nil
	}
	for _, address := range cert.IPAddresses {
		names = append(names, address.String())
	}
	return fmt.Errorf("the certificate is for %q, not for %q", names, host)
}

// matchesHost reports whether a name in a certificate matches host, ignoring case. A leading asterisk matches
// one label.
func matchesHost(name, host string) bool {
	if !isASCII(name) { // Unicode case folding would match some non-ASCII letters with ASCII ones
		return name == host
	}
	if domain, wildcard := strings.CutPrefix(name, "*."); wildcard && domain != "" {
		label, rest, _ := strings.Cut(host, ".")
		return label != "" && strings.EqualFold(rest, domain)
	}
	return strings.EqualFold(name, host)
}
