package setup

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/joining/identity"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/proxy/backend"
)

// serverCertificateName is the common name of the certificate that serverTLSSteps creates.
const serverCertificateName = "PostgreSQL, set up by pgproxy"

// tlsReloadTimeout is how long a server may need to offer TLS after a reload.
const tlsReloadTimeout = 20 * time.Second

// serverTLSSteps returns the step that turns on the server's TLS, or explains why it stays off. It returns no step if the
// server has TLS. When the step runs, the server must listen on address.
//
// The certificate is in the data directory, so that it reaches standbys, backups and the next major version, and
// outlasts pgproxy. It is not from the cluster's CA, because the key in a backup could then pose as pgproxy.
func (a *access) serverTLSSteps(ctx context.Context, address string) []dialog.Step {
	s := a.server
	if a.found.Settings["ssl"] == "on" {
		return nil
	}
	if configured, _ := s.Setting(ctx, "ssl"); pgconf.IsOn(configured) { // The plan's reload applies that edit.
		return nil
	}
	if why := a.serverTLSObstacle(); why != "" {
		return []dialog.Step{{
			Title: "Leave the server's TLS off", Details: []string{"WARNING: replication is sent in plain text, because " + why},
			Do: func(context.Context) error { return nil },
		}}
	}
	name := "server" // With PostgreSQL's default names, the operator can still name other files in postgresql.conf.
	if hostfs.Exists(s.DataFile(name+".crt")) || hostfs.Exists(s.DataFile(name+".key")) {
		name = "pgproxy-server"
	}
	cert, key := name+".crt", name+".key"
	var script, undo string
	details := []string{"write a self-signed certificate to " + s.DataFile(cert) + ", and its key to " + key}
	for _, setting := range [][2]string{{"ssl_cert_file", cert}, {"ssl_key_file", key}, {"ssl", "on"}} {
		if was := a.found.Settings[setting[0]]; was != setting[1] {
			script += fmt.Sprintf("ALTER SYSTEM SET %s = %s;\n", setting[0], sqlquote.Literal(setting[1]))
			undo = fmt.Sprintf("ALTER SYSTEM SET %s = %s;\n", setting[0], sqlquote.Literal(was)) + undo
			details = append(details, fmt.Sprintf("%s = '%s' (now '%s')", setting[0], setting[1], was))
		}
	}
	return []dialog.Step{{
		Title:   "Turn on the server's TLS with ALTER SYSTEM, so that replication is not sent in plain text",
		Details: append(details, "new direct connections use TLS if their client prefers it; no client is refused"),
		Do: func(ctx context.Context) error {
			if err := writeSelfSigned(s.Owner, s.DataFile(cert), s.DataFile(key)); err != nil {
				return err
			}
			_, err := s.SQL(ctx, "postgres", script+"SELECT pg_reload_conf();")
			if err == nil {
				err = dialog.Await(ctx, tlsReloadTimeout, func(ctx context.Context) error { return offersTLS(ctx, address) })
			}
			if err == nil {
				return nil
			}
			// A reload only logs a wrong TLS setting, but the server would not start with it.
			if _, undoErr := s.SQL(context.WithoutCancel(ctx), "postgres", undo+"SELECT pg_reload_conf();"); undoErr != nil {
				return errors.Join(err, fmt.Errorf("turn ssl off again: %w", undoErr))
			}
			return errors.Join(fmt.Errorf("%w\nssl is off again; correct the setting that the server log names, and repeat the command", err),
				s.Owner.Remove(s.DataFile(cert)), s.Owner.Remove(s.DataFile(key)))
		},
	}}
}

// serverTLSObstacle returns the reason why the server's TLS must stay off, or "".
func (a *access) serverTLSObstacle() string {
	settings := maps.Clone(a.found.Settings)
	settings["ssl"] = "on"
	switch {
	case a.cfg != nil && a.cfg.BackendTLS.Mode == backend.SSLDisable:
		return "backend_tls.mode is disable"
	case settings["ssl_library"] == "":
		return "the server was built without SSL"
	case settings["allow_alter_system"] == "off":
		return "allow_alter_system is off; set ssl = on yourself"
	case slices.ContainsFunc(a.found.Fixed, func(name string) bool { return name == "ssl" || name == "ssl_cert_file" || name == "ssl_key_file" }):
		return "the server's command line has settings for TLS; set ssl = on there"
	case a.tlsWouldChangeRules():
		return "the hostssl or hostnossl lines in " + a.file + " would admit other clients with TLS; check them, and set ssl = on yourself"
	case settings["data_directory_mode"] != "0700":
		return "the group may read the data directory, and its backups would fail at a private key; put a key elsewhere, and set ssl = on yourself"
	}
	files := pgconf.TLSFiles(settings, a.server.DataDirectory)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if name == "ssl_cert_file" || name == "ssl_key_file" {
			continue
		}
		if _, err := hostfs.CallAs(a.server.Owner, os.Stat, files[name]); err != nil {
			return fmt.Sprintf("the file of %s is missing; correct that setting, and set ssl = on yourself", name)
		}
	}
	return ""
}

// writeSelfSigned writes a new certificate for a server, and its key.
func writeSelfSigned(owner hostfs.Owner, certFile, keyFile string) error {
	pair, err := identity.SelfSigned(serverCertificateName)
	if err != nil {
		return err
	}
	key, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	if err != nil {
		return err
	}
	return errors.Join(owner.WriteFile(keyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), 0o600),
		owner.WriteFile(certFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pair.Leaf.Raw}), 0o600))
}

// offersTLS returns nil if the server at address completes a TLS handshake.
func offersTLS(ctx context.Context, address string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	response := make([]byte, 1)
	if _, err = conn.Write(pgwire.AppendSSLRequest(nil)); err == nil {
		_, err = io.ReadFull(conn, response)
	}
	if err != nil {
		return err
	}
	if response[0] != 'S' {
		return errors.New("the server offers no TLS")
	}
	secured := tls.Client(conn, &tls.Config{InsecureSkipVerify: true}) // Nothing is sent over this connection.
	defer secured.Close()
	return secured.HandshakeContext(ctx)
}
