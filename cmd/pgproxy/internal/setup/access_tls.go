package setup

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/netip"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// tlsFile returns the path in one of the server's settings, or "" if it is empty or TLS is off on either side.
func (a *access) tlsFile(setting string) string {
	if a.cfg.Listen.TLS.Mode == admission.TLSDisable {
		return ""
	}
	return pgconf.TLSFiles(a.found.Settings, a.server.DataDirectory)[setting]
}

// usesServerCertificate reports whether pgproxy presents the server's certificate to its clients.
func (a *access) usesServerCertificate() bool {
	return !a.cfg.Listen.TLS.HasCertificate() && !a.newAuthority && a.tlsFile("ssl_cert_file") != ""
}

// tlsNotes describes TLS between clients and pgproxy for the plan.
func (a *access) tlsNotes() (notes []string) {
	cert := a.cfg.Listen.TLS.CertFile
	switch {
	case a.cfg.Listen.TLS.Mode == admission.TLSDisable:
		return []string{"offer no TLS, because listen.tls.mode is disable"}
	case a.usesServerCertificate():
		cert = a.tlsFile("ssl_cert_file")
		notes = []string{"offer TLS with the server's certificate " + cert + ", and follow its renewal; hostssl rules require TLS"}
	case a.newAuthority || a.cfg.Listen.TLS.Issued():
		notes = []string{"offer TLS with certificates from the cluster's CA"}
	case cert == "":
		return []string{"offer no TLS, because the server offers none"}
	}
	if least := a.found.Settings["ssl_min_protocol_version"]; least != "TLSv1.2" && a.found.Settings["ssl"] == "on" {
		notes = append(notes, fmt.Sprintf("pgproxy accepts TLS 1.2 and 1.3, whereas ssl_min_protocol_version is '%s'", least))
	}
	var addresses []string
	for _, v := range a.cfg.VIP {
		if v.Role != vip.RoleReplication {
			addresses = append(addresses, v.Address)
		}
	}
	return append(notes, uncoveredNotes(a.server.Owner, cert, addresses)...)
}

// uncoveredNotes returns a line for the plan for each virtual IP that a certificate does not name.
func uncoveredNotes(reader hostfs.Owner, path string, vips []string) (notes []string) {
	cert := readCertificate(reader, path)
	for _, text := range vips {
		p, _ := netip.ParsePrefix(text) // The configuration has been validated.
		// libpq also accepts an IP address as the common name.
		if ip := p.Addr().String(); cert != nil && cert.VerifyHostname(ip) != nil && (len(cert.IPAddresses) > 0 || cert.Subject.CommonName != ip) {
			notes = append(notes, fmt.Sprintf("%s does not cover the virtual IP %s, so clients with sslmode=verify-full must use a host name that it covers", path, ip))
		}
	}
	return notes
}

// readCertificate returns the first certificate in a file, or nil. The check of the configuration reports a file that
// cannot be used.
func readCertificate(reader hostfs.Owner, path string) *x509.Certificate {
	data, _ := hostfs.CallAs(reader, certfile.ReadPEM, path)
	block, rest := pem.Decode(data)
	for block != nil && block.Type != "CERTIFICATE" {
		block, rest = pem.Decode(rest)
	}
	if block == nil {
		return nil
	}
	cert, _ := x509.ParseCertificate(block.Bytes)
	return cert
}
