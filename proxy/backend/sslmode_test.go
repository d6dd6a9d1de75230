package backend

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// serverIP and serverName identify the test server. The name is never resolved.
const serverIP, serverName = "127.0.0.1", "db.example.test"

// sslHBA is a pg_hba.conf with one role for each kind of rule. All roles except mistyped have the password
// "secret".
const sslHBA = `local all all trust
host      all either     127.0.0.1/32 trust
hostssl   all encrypted  127.0.0.1/32 scram-sha-256
hostnossl all plain      127.0.0.1/32 scram-sha-256
hostssl   all mistyped   127.0.0.1/32 scram-sha-256
hostnossl all mistyped   127.0.0.1/32 trust
`

// sslCase describes one connection attempt.
type sslCase struct {
	mode           SSLMode
	ca, host, role string
}

// TestSSLModeAsLibpq checks that psql and pgproxy have the same outcome for each connection attempt: refused,
// connected with TLS, or connected without TLS.
func TestSSLModeAsLibpq(t *testing.T) {
	server := pgtest.StartCluster(t, pgtest.Options{HBA: sslHBA}).Primary()
	must(t, server.Exec(t.Context(), "postgres", "CREATE ROLE either LOGIN; CREATE ROLE encrypted LOGIN PASSWORD 'secret';"+
		"CREATE ROLE plain LOGIN PASSWORD 'secret'; CREATE ROLE mistyped LOGIN PASSWORD 'other'"))
	authority := x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign}
	root := issue(t, "root", authority, nil)
	stranger, intermediate := issue(t, "stranger", authority, nil), issue(t, "intermediate", authority, root)
	ip := []net.IP{net.ParseIP(serverIP)}
	both := x509.Certificate{DNSNames: []string{serverName}, IPAddresses: ip}
	dns := func(name string) x509.Certificate { return x509.Certificate{DNSNames: []string{name}} }
	selfSigned := issue(t, serverName, x509.Certificate{}, nil)
	outcomes := make(map[string]int)
	for i, kind := range []struct {
		name  string
		chain []*issued // the server's certificate chain; nil if TLS is off
		all   bool      // test all roles and modes, even with -short
	}{
		{"no TLS", nil, true},
		{"name and address", []*issued{issue(t, "db", both, root)}, true},
		{"unknown authority", []*issued{issue(t, "db", both, stranger)}, true},
		{"name as common name", []*issued{issue(t, "DB.example.test", x509.Certificate{}, root)}, false},
		{"address as common name", []*issued{issue(t, serverIP, dns("other.test"), root)}, false},
		{"address as DNS name", []*issued{issue(t, serverName, dns(serverIP), root)}, false},
		{"common name beside an address", []*issued{issue(t, serverName, x509.Certificate{IPAddresses: ip}, root)}, false},
		{"common name beside another address", []*issued{issue(t, serverIP, x509.Certificate{IPAddresses: []net.IP{{127, 0, 0, 2}}}, root)}, false},
		{"wildcard", []*issued{issue(t, "db", dns("*.example.test"), root)}, false},
		{"wildcard as common name", []*issued{issue(t, "*.example.test", x509.Certificate{}, root)}, false},
		{"wildcard for two labels", []*issued{issue(t, "db", dns("*.test"), root)}, false},
		{"negative serial number", []*issued{issue(t, "db", both, root).withNegativeSerial(t, root)}, false},
		{"expired", []*issued{issue(t, serverName, x509.Certificate{NotAfter: time.Now().Add(-time.Minute)}, root)}, false},
		{"for clients only", []*issued{issue(t, serverName, x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}, root)}, false},
		{"self-signed and trusted", []*issued{selfSigned}, false},
		{"with its intermediate", []*issued{issue(t, "db", both, intermediate), intermediate}, false},
		{"without its intermediate", []*issued{issue(t, "db", both, intermediate)}, false},
	} {
		t.Run(kind.name, func(t *testing.T) {
			if kind.chain != nil {
				present(t, server, strconv.Itoa(i), kind.chain)
			}
			ca := filepath.Join(server.DataDir, "trusted.crt")
			install(t, ca, append(root.pem(), selfSigned.pem()...))
			for _, c := range sslCases(ca, kind.all || !testing.Short()) {
				want := byLibpq(t, server, c)
				if c.role == "mistyped" && c.mode == SSLPrefer && byLibpq(t, server, sslCase{SSLRequire, c.ca, c.host, "either"}) == "TLS" {
					want = "refused" // unlike pgproxy, libpq retries a rejected password without TLS
				}
				outcomes[want]++
				for by, got := range byPgproxy(t, server, c) {
					if got != want {
						t.Errorf("%+v: %s: %s, libpq: %s", c, by, got, want)
					}
				}
			}
		})
	}
	if len(outcomes) != 3 {
		t.Errorf("libpq's outcomes do not have all three kinds: %v", outcomes)
	}
}

// sslCases returns the connections to try. If all is false, it returns only those that differ in how they
// verify the certificate.
func sslCases(ca string, all bool) []sslCase {
	cases := []sslCase{{SSLVerifyFull, ca, serverIP, "either"}}
	if !all {
		return append(cases, sslCase{SSLVerifyFull, ca, serverName, "either"}, sslCase{SSLPrefer, ca, serverName, "either"})
	}
	for _, role := range []string{"either", "encrypted", "plain", "mistyped"} {
		for _, mode := range []SSLMode{SSLDisable, SSLAllow, SSLPrefer, SSLRequire, SSLVerifyCA, SSLVerifyFull} {
			cases = append(cases, sslCase{mode, ca, serverName, role})
			if mode == SSLAllow || mode == SSLPrefer || mode == SSLRequire {
				cases = append(cases, sslCase{mode, "", serverName, role})
			}
		}
	}
	return cases
}

const encryptionSQL = "SELECT CASE WHEN ssl THEN 'TLS' ELSE 'plain' END FROM pg_stat_get_activity(pg_backend_pid())"

// byLibpq connects with psql and returns the outcome: TLS, plain or refused.
func byLibpq(t *testing.T, server *pgtest.Server, c sslCase) string {
	t.Helper()
	// keep libpq from using the CA file in the home directory
	ca := cmp.Or(c.ca, filepath.Join(server.DataDir, "missing"))
	out, err := server.Command(t.Context(), "psql", "-XqAt", "-c", encryptionSQL, fmt.Sprintf(
		"host=%s hostaddr=%s port=%d dbname=postgres user=%s password=secret gssencmode=disable sslmode=%s sslrootcert=%s",
		c.host, serverIP, server.Port, c.role, c.mode, ca)).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 2 { // psql could not connect
		return "refused"
	}
	must(t, err)
	return strings.TrimSpace(string(out))
}

// byPgproxy returns the outcome of a case for each way in which pgproxy connects.
func byPgproxy(t *testing.T, server *pgtest.Server, c sslCase) map[string]string {
	t.Helper()
	to := newTest(t, Config{TLS: TLSConfig{Mode: c.mode, CAFile: c.ca}, Monitor: MonitorConfig{User: c.role, Database: "postgres"}, MonitorPassword: "secret"})
	to.deps.Dial = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, server.Address())
	}
	to.deps.Names.Lookup = func(context.Context, string, string) ([]netip.Addr, error) {
		return []netip.Addr{netip.MustParseAddrPort(server.Address()).Addr()}, nil
	}
	b := cluster.Backend{Name: "h1", Address: net.JoinHostPort(c.host, strconv.Itoa(server.Port))}
	outcomes := map[string]string{"client": "refused", "monitor": "refused", "probe": "refused"}
	if conn, err := to.LogIn(t.Context(), b, nil, &Identity{User: c.role, Database: "postgres", Credential: auth.NewPasswordCredential("secret")}); err == nil {
		outcomes["client"] = "plain"
		if _, encrypted := conn.Conn.(*tls.Conn); encrypted {
			outcomes["client"] = "TLS"
		}
		conn.terminate()
	}
	ask := func(by string, conn *pgconn.PgConn) {
		defer pgprobe.Disconnect(conn)
		results, err := conn.Exec(t.Context(), encryptionSQL).ReadAll()
		must(t, err)
		outcomes[by] = string(results[0].Rows[0][0])
	}
	if conn, err := to.OpenMonitor(t.Context(), b, nil, "", time.Minute); err == nil {
		ask("monitor", conn.PgConn())
	}
	config, err := to.ProbeConfig(b.Address)
	must(t, err)
	if conn, raw, err := pgprobe.Login(t.Context(), config, time.Minute); err == nil {
		if raw.LocalAddr().String() != conn.Conn().LocalAddr().String() {
			t.Errorf("%+v: the probe watches the socket of the first attempt", c)
		}
		ask("probe", conn)
	}
	return outcomes
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		late.Fatal(t, err)
	}
}

// issued is a certificate together with its private key.
type issued struct {
	*x509.Certificate
	key *ecdsa.PrivateKey
}

// issue creates a certificate signed by the issuer by, or a self-signed one if by is nil.
func issue(t *testing.T, commonName string, template x509.Certificate, by *issued) *issued {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	template.SerialNumber, template.Subject, template.NotBefore = big.NewInt(5), pkix.Name{CommonName: commonName}, time.Now().Add(-time.Hour)
	if template.NotAfter.IsZero() {
		template.NotAfter = time.Now().Add(time.Hour)
	}
	if by == nil {
		by = &issued{&template, key}
	}
	der, err := x509.CreateCertificate(rand.Reader, &template, by.Certificate, key.Public(), by.key)
	must(t, err)
	cert, err := x509.ParseCertificate(der)
	must(t, err)
	return &issued{cert, key}
}

// withNegativeSerial signs the certificate again with the serial number -5, which package x509 refuses to write.
func (c *issued) withNegativeSerial(t *testing.T, by *issued) *issued {
	t.Helper()
	var signed struct {
		Body, Algorithm asn1.RawValue
		Signature       asn1.BitString
	}
	_, err := asn1.Unmarshal(c.Raw, &signed)
	must(t, err)
	signed.Body.FullBytes = []byte(strings.Replace(string(c.RawTBSCertificate), "\x02\x01\x05", "\x02\x01\xfb", 1))
	digest := sha256.Sum256(signed.Body.FullBytes)
	signature, err := ecdsa.SignASN1(rand.Reader, by.key, digest[:])
	must(t, err)
	signed.Signature = asn1.BitString{Bytes: signature, BitLength: 8 * len(signature)}
	der, err := asn1.Marshal(signed)
	must(t, err)
	return &issued{&x509.Certificate{Raw: der}, c.key}
}

func (c *issued) pem() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})
}

// present makes the server use the given certificate chain, which it writes to file.
func present(t *testing.T, server *pgtest.Server, file string, chain []*issued) {
	t.Helper()
	key, err := x509.MarshalPKCS8PrivateKey(chain[0].key)
	must(t, err)
	content := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})
	for _, c := range chain {
		content = append(content, c.pem()...)
	}
	install(t, filepath.Join(server.DataDir, file), content)
	install(t, filepath.Join(server.DataDir, "postgresql.auto.conf"), fmt.Appendf(nil, "ssl = on\nssl_cert_file = '%s'\nssl_key_file = '%[1]s'\n", file))
	must(t, server.Exec(t.Context(), "postgres", "SELECT pg_reload_conf()"))
	must(t, server.AwaitTrue(t.Context(), "SELECT current_setting('ssl_cert_file') = '"+file+"'"))
}

// install writes a file that is owned by the owner of its directory.
func install(t *testing.T, path string, content []byte) {
	t.Helper()
	dir, err := os.Stat(filepath.Dir(path))
	must(t, err)
	must(t, os.WriteFile(path, content, 0o600))
	must(t, os.Chown(path, int(dir.Sys().(*syscall.Stat_t).Uid), -1))
}
