package setup

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"os"
	"path/filepath"
	"slices"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// debianCertificate is the name of the self-signed certificate that Debian's package gives a server.
const debianCertificate = "ssl-cert-snakeoil.pem"

// planAuthority gives a new installation a CA of its own, unless it has a certificate that clients may verify already.
// It returns the step that writes the CA's secret, if there is one, and changes nothing on the server. Call it before
// addKeys and clientStep. A host of an existing cluster must not call it, because all hosts need the same CA.
func (a *access) planAuthority() []dialog.Step {
	t, cert := a.cfg.Listen.TLS, a.tlsFile("ssl_cert_file")
	if t.Mode == admission.TLSDisable || t.HasCertificate() || a.tlsWouldChangeRules() || cert != "" && !isPlaceholder(a.server.Owner, cert) {
		return nil
	}
	a.newAuthority = true
	step := dialog.Step{
		Title: "Create the CA with which clients verify pgproxy, from a new " + host.CASecretFile,
		Details: []string{
			"each host issues and renews its own certificate, for its addresses and the virtual IPs",
			"pgproxy ca prints the file for sslrootcert",
		},
		Do: func(context.Context) error {
			if hostfs.Exists(host.CASecretFile) {
				return nil
			}
			if err := os.MkdirAll(host.ConfigDirectory, 0o755); err != nil {
				return err
			}
			var secret [32]byte
			rand.Read(secret[:]) // It never returns an error.
			return hostfs.WriteFile(host.CASecretFile, []byte(hex.EncodeToString(secret[:])+"\n"), a.server.Owner, 0o600)
		},
	}
	if hostfs.Exists(host.CASecretFile) {
		step.Title = "Keep the CA with which clients verify pgproxy, from " + host.CASecretFile
	}
	if cert != "" {
		step.Details = append(step.Details, "the server keeps "+cert+"; a client that trusts only that file needs the CA for pgproxy's port")
	}
	return []dialog.Step{step}
}

// isPlaceholder reports whether a file has a self-signed certificate from Debian's package or from serverTLSSteps.
func isPlaceholder(reader hostfs.Owner, path string) bool {
	cert := readCertificate(reader, path)
	if cert == nil || !bytes.Equal(cert.RawIssuer, cert.RawSubject) {
		return false
	}
	return filepath.Base(hostfs.ResolveLinks(path)) == debianCertificate || cert.Subject.CommonName == serverCertificateName
}

// tlsWouldChangeRules reports whether the server has no TLS, but has rules that depend on it. With TLS, they would admit
// or refuse other clients than before.
func (a *access) tlsWouldChangeRules() bool {
	return a.found.Settings["ssl"] != "on" && slices.ContainsFunc(a.rules, func(l auth.Line) bool { return l.Type == "hostssl" || l.Type == "hostnossl" })
}
