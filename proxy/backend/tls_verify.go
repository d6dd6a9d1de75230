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
)

// verifyServer checks the chain of a server's certificate and, unless host is empty, that it is for that host.
func verifyServer(certs []*x509.Certificate, roots *x509.CertPool, host string) error {
	if len(certs) == 0 {
		return errors.New("the server has no certificate")
	}
	opts := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool()}
	for _, cert := range certs[1:] {
		opts.Intermediates.AddCert(cert)
	}
	_, err := certs[0].Verify(opts)
	if err == nil && host != "" {
		err = verifyHost(certs[0], host)
	}
	if err != nil { // health checks recognize this type as the answer of a running server
		return &tls.CertificateVerificationError{UnverifiedCertificates: certs, Err: err}
	}
	return nil
}

var commonNameOID = asn1.ObjectIdentifier{2, 5, 4, 3}

// verifyHost follows libpq, which accepts more than package x509 (manual, "Client Verification of Server Certificates").
// DNS names are compared with an IP address, too. The first common name counts if the certificate has no alternative
// name of the host's kind.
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

// matchesHost compares a name of a certificate with a host, ignoring case. A leading asterisk stands for one label.
func matchesHost(name, host string) bool {
	if !isASCII(name) { // Unicode folds some other letters to ASCII ones
		return name == host
	}
	if domain, wildcard := strings.CutPrefix(name, "*."); wildcard && domain != "" {
		label, rest, _ := strings.Cut(host, ".")
		return label != "" && strings.EqualFold(rest, domain)
	}
	return strings.EqualFold(name, host)
}
