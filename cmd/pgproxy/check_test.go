package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/internal/text/textfile"
	"github.com/pgproxy/pgproxy/pcp"
)

// clusterSecret has the format of a secret from pgproxy keygen.
const clusterSecret = "b2xkIHRva2VuIG9mIHRoaXJ0eS10d28gYnl0ZXMhISE=\n"

// writeFiles creates files in a new directory. A name may end with a file mode, as in "secret 0644".
func writeFiles(t *testing.T, files map[string]string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	for name, content := range files {
		name, open := strings.CutSuffix(name, " 0644")
		mode := os.FileMode(0o600)
		if open {
			mode = 0o644
		}
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(content), mode); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(path, mode); err != nil { // the umask restricts the mode that WriteFile sets
			t.Fatal(err)
		}
	}
	return dir
}

// selfSigned returns a certificate and its key in PEM.
func selfSigned(t *testing.T) (cert, key string) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	if err != nil {
		t.Fatal(err)
	}
	pkcs8, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	cert = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	key = string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: pkcs8}))
	return cert, key
}

const hasNUL = "found a NUL byte: save the file as text in UTF-8\n"

// utf16LE encodes an ASCII text as UTF-16, as Notepad saves it.
func utf16LE(text string) string {
	return "\xff\xfe" + strings.Join(strings.Split(text, ""), "\x00") + "\x00"
}

func TestCheck(t *testing.T) {
	const backends = "backends:\n- {name: h1, address: \"10.0.0.1:5432\"}\n- {name: h2, address: \"10.0.0.2:5432\"}\n"
	const stockHBA = "# TYPE DATABASE USER ADDRESS METHOD\n\nlocal all all scram-sha-256\n" +
		"host all all 127.0.0.1/32 scram-sha-256\nhost replication all ::1/128 scram-sha-256\n"
	cert, key := selfSigned(t)
	_, otherKey := selfSigned(t)
	tests := []struct {
		name   string
		files  map[string]string // files to create; pgproxy.yaml is the configuration
		stdout string            // expected output, with DIR in place of the directory
		stderr string
		status int
	}{
		{
			name:   "smallest",
			files:  map[string]string{"pgproxy.yaml": backends},
			stdout: "DIR/pgproxy.yaml: ok\n",
		},
		{
			name: "everything is in order",
			files: map[string]string{
				"pgproxy.yaml": backends + "monitor: {password_file: monitor.password}\n" +
					"listen: {tls: {cert_file: a.crt, key_file: a.key, client_ca_file: a.crt}}\n" +
					"backend_tls: {mode: verify-ca, ca_file: a.crt, cert_file: a.crt, key_file: a.key}\n" +
					"auth: {hba_file: hba.conf, password_file: passwords}\n",
				"monitor.password": "s3cret\n",
				"a.crt":            cert,
				"a.key":            key,
				"hba.conf":         "host all all 127.0.0.1/32 trust\nhost all all all scram-sha-256\n",
				"passwords":        "*:*:*:app:s3cret\n",
			},
			stdout: "DIR/pgproxy.yaml: ok\n",
		},
		{
			name:   "the driver of early releases",
			files:  map[string]string{"pgproxy.yaml": backends + "listen:\n  driver: goroutine\n"},
			stderr: "DIR/pgproxy.yaml:5:3: listen.driver: the goroutine driver no longer exists; write auto instead, or remove the key\n",
			status: 1,
		},
		{
			name: "what an agent will need in a failover",
			files: map[string]string{
				"pgproxy.yaml": "name: h1\nbackends: [{name: h1, address: \"10.0.0.1:5432\", agent: h1}]\n" +
					"agent:\n  data_directory: /data\n  bin_directory: .\n  replication: {options: \"keepalives_idle=30 ssl_mode=require\"}\n",
			},
			stdout: "DIR/pgproxy.yaml: ok\n",
			stderr: "warning: DIR/pgproxy.yaml:5:3: agent.bin_directory: cannot run postgres, pg_ctl, pg_controldata, pg_rewind, pg_basebackup, pg_waldump\n" +
				"warning: DIR/pgproxy.yaml:6:17: agent.replication.options: libpq has no keyword \"ssl_mode\": a standby could not connect\n",
		},
		{
			name: "connection strings that are not what was meant",
			files: map[string]string{
				"pgproxy.yaml": "name: h1\nbackends: [{name: h1, address: \"10.0.0.1:5432\", agent: h1}]\n" +
					"agent:\n  data_directory: /data\n  bin_directory: .\n  connect: host=/run prot=5433\n  replication: {options: \"sslmode=verify_full\"}\n",
			},
			stdout: "DIR/pgproxy.yaml: ok\n",
			stderr: "warning: DIR/pgproxy.yaml:5:3: agent.bin_directory: cannot run postgres, pg_ctl, pg_controldata, pg_rewind, pg_basebackup, pg_waldump\n" +
				"warning: DIR/pgproxy.yaml:6:3: agent.connect: libpq has no keyword \"prot\": it is ignored\n" +
				"warning: DIR/pgproxy.yaml:7:17: agent.replication.options: the options are invalid, so no standby can connect: failed to configure TLS (sslmode is invalid)\n",
		},
		{
			name: "faults of the file and of those that it names come together",
			files: map[string]string{
				"pgproxy.yaml": "pool: {size: many}\nmonitor: {password_file: none}\nlisten: {driver: goroutine}\n" +
					backends + "hold: {timeout: -1s}\n",
			},
			stderr: "DIR/pgproxy.yaml:1:8: pool.size: want a whole number, got the string \"many\"\n" +
				"DIR/pgproxy.yaml:2:11: monitor.password_file: no such file or directory; the value must be a path (absolute, or relative to the configuration file), not the secret itself\n" +
				"DIR/pgproxy.yaml:3:10: listen.driver: the goroutine driver no longer exists; write auto instead, or remove the key\n" +
				"DIR/pgproxy.yaml:7:8: hold.timeout: want 0 to 24h, got -1s\n",
			status: 1,
		},
		{
			name: "secrets that somebody typed",
			files: map[string]string{
				"pgproxy.yaml": "name: h1\n" + backends + "failover: {mode: external}\npcp: {token_file: typed, unix_socket: pcp.sock}\n" +
					"watchdog: {listen: \"*:9000\", secret_file: typed, members: [{name: h1, address: \"10.0.0.1:9000\"}]}\n",
				"typed": "Winter2026-acme! Winter2026-acme! Winter2026-acme!\n",
			},
			stderr: "DIR/pgproxy.yaml:6:7: pcp.token_file: secret file DIR/typed: the secret is too easy to guess; generate one with pgproxy keygen\n" +
				"DIR/pgproxy.yaml:7:30: watchdog.secret_file: secret file DIR/typed: the secret is too easy to guess; generate one with pgproxy keygen; to replace it without downtime, add the new secret on a second line\n",
			status: 1,
		},
		{
			name: "typed secrets with a data_dir of release 0.1.0",
			files: map[string]string{
				"pgproxy.yaml": "name: h1\n" + backends + "failover: {mode: external}\npcp: {token_file: typed, unix_socket: pcp.sock}\ndata_dir: data\n" +
					"watchdog: {listen: \"*:9000\", secret_file: typed, members: [{name: h1, address: \"10.0.0.1:9000\"}]}\n",
				"typed":        "Winter2026-acme! Winter2026-acme! Winter2026-acme!\n",
				"data/raft.db": "",
			},
			stderr: "DIR/pgproxy.yaml:6:7: pcp.token_file: secret file DIR/typed: the secret is too easy to guess; generate one with pgproxy keygen\n" +
				"DIR/pgproxy.yaml:8:30: watchdog.secret_file: secret file DIR/typed: the secret is too easy to guess; generate one with pgproxy keygen; to replace it without downtime, add the new secret on a second line\n",
			status: 1,
		},
		{
			name: "secrets that are too short, one of them on the second line",
			files: map[string]string{
				"pgproxy.yaml": "name: h1\n" + backends + "failover: {mode: external}\npcp: {token_file: short, unix_socket: pcp.sock}\ndata_dir: data\n" +
					"watchdog: {listen: \"*:9000\", secret_file: secret, members: [{name: h1, address: \"10.0.0.1:9000\"}]}\n",
				"short":  "hunter2\n",
				"secret": clusterSecret + "hunter2\n",
			},
			stderr: "warning: DIR/pgproxy.yaml:8:30: watchdog.secret_file: contains two secrets, and both are accepted; remove the old one when all members use the new one\n" +
				"DIR/pgproxy.yaml:6:7: pcp.token_file: secret file DIR/short: secret of 7 bytes is too short: generate one with pgproxy keygen\n" +
				"DIR/pgproxy.yaml:8:30: watchdog.secret_file: secret file DIR/secret: secret of 7 bytes is too short: generate one with pgproxy keygen\n",
			status: 1,
		},
		{
			name: "a file for another host",
			files: map[string]string{
				"pgproxy.yaml": "name: h1\n" + backends + "data_dir: file\nlisten: {unix_socket_dir: none}\n" +
					"watchdog: {listen: \"192.0.2.1:9000\", secret_file: secret, members: [{name: h1, address: \"192.0.2.1:9000\"}]}\n" +
					"failover: {mode: external}\nvip: [{address: 192.0.2.9/24, interface: none0}]\n",
				"secret": clusterSecret,
				"file":   "",
			},
			stdout: "DIR/pgproxy.yaml: ok\n",
			stderr: "warning: DIR/pgproxy.yaml:5:1: data_dir: DIR/file is not a directory: pgproxy cannot start\n" +
				"warning: DIR/pgproxy.yaml:6:10: listen.unix_socket_dir: the directory DIR/none does not exist, so pgproxy cannot create its socket\n" +
				"warning: DIR/pgproxy.yaml:7:12: watchdog.listen: 192.0.2.1 is not an address of this host, so pgproxy cannot listen on it\n" +
				"warning: DIR/pgproxy.yaml:9:31: vip[0].interface: this host has no interface none0, so it cannot hold the virtual IP\n",
		},
		{
			name:   "not YAML",
			files:  map[string]string{"pgproxy.yaml": "a: [\n"},
			stderr: "DIR/pgproxy.yaml:1:4: sequence end token ']' not found\n",
			status: 1,
		},
		{
			name:   "an md5 hash with the built-in rules",
			files:  map[string]string{"pgproxy.yaml": backends + "auth: {user_file: users}\n", "users": "\n\"a\" \"md5" + strings.Repeat("0", 32) + "\"\n"},
			stdout: "DIR/pgproxy.yaml: ok\n",
			stderr: "warning: DIR/pgproxy.yaml:4:8: auth.user_file: DIR/users:2: users with an md5 hash cannot log in, because the built-in rules require SCRAM; " +
				"use the method md5 in auth.hba_file, or list plaintext passwords\n",
		},
		{
			name:   "a malformed user file",
			files:  map[string]string{"pgproxy.yaml": backends + "auth: {user_file: users}\n", "users": "\"a\" \"s3cret\"\nb s3cret\n"},
			stderr: `DIR/pgproxy.yaml:4:8: auth.user_file: DIR/users:2: the line must have the form "user" "password", or begin with a semicolon if it is a comment` + "\n",
			status: 1,
		},
		{
			name: "secrets that others can read",
			files: map[string]string{
				"pgproxy.yaml": backends + "monitor: {password_file: monitor.password}\nauth: {password_file: passwords}\n" +
					"listen: {tls: {cert_file: a.crt, key_file: a.key}}\n",
				"monitor.password 0644": "s3cret\n",
				"passwords 0644":        "*:*:*:app:s3cret\n",
				"a.crt":                 cert,
				"a.key 0644":            key,
			},
			stderr: "DIR/pgproxy.yaml:4:11: monitor.password_file: secret file DIR/monitor.password has mode 0644; MODE\n" +
				"DIR/pgproxy.yaml:5:8: auth.password_file: secret file DIR/passwords has mode 0644; MODE\n" +
				"DIR/pgproxy.yaml:6:34: listen.tls.key_file: secret file DIR/a.key has mode 0644; MODE\n",
			status: 1,
		},
		{
			name: "certificates",
			files: map[string]string{
				"pgproxy.yaml": "listen: {tls: {cert_file: a.crt, key_file: b.key, client_ca_file: b.key}}\n" +
					"backend_tls: {ca_file: none.crt, cert_file: none.crt, key_file: b.key, mode: verify-ca}\n" + backends,
				"a.crt": cert,
				"b.key": otherKey,
			},
			stderr: "DIR/pgproxy.yaml:1:16: listen.tls.cert_file: tls: private key does not match public key\n" +
				"DIR/pgproxy.yaml:1:51: listen.tls.client_ca_file: DIR/b.key contains no PEM certificate\n" +
				"DIR/pgproxy.yaml:2:15: backend_tls.ca_file: open DIR/none.crt: no such file or directory\n" +
				"DIR/pgproxy.yaml:2:34: backend_tls.cert_file: open DIR/none.crt: no such file or directory\n",
			status: 1,
		},
		{
			name: "every fault of the HBA file",
			files: map[string]string{
				"pgproxy.yaml": "auth: {hba_file: hba.conf}\n" + backends,
				"hba.conf":     "host all all all kerberos\n# nothing\nhost all all all ftp\n",
			},
			stderr: "DIR/pgproxy.yaml:1:8: auth.hba_file: DIR/hba.conf:1: invalid authentication method \"kerberos\"\n" +
				"DIR/pgproxy.yaml:1:8: auth.hba_file: DIR/hba.conf:3: invalid authentication method \"ftp\"\n",
			status: 1,
		},
		{
			name:   "no HBA file",
			files:  map[string]string{"pgproxy.yaml": "auth: {hba_file: hba.conf}\n" + backends},
			stderr: "DIR/pgproxy.yaml:1:8: auth.hba_file: open DIR/hba.conf: no such file or directory\n",
			status: 1,
		},
		{
			name: "HBA methods that lack a password",
			files: map[string]string{
				"pgproxy.yaml": "auth:\n  hba_file: hba.conf\n  password_file: passwords\n" + backends,
				"hba.conf":     "host all all all scram-sha-256\nhostssl all batch all cert\nlocal all all peer\n",
				"passwords":    "10.0.0.1:5432:*:batch:s3cret\n",
			},
			stdout: "DIR/pgproxy.yaml: ok\n",
			stderr: "warning: DIR/pgproxy.yaml:2:3: auth.hba_file: DIR/hba.conf:2: this line requires a client certificate, but listen.tls.client_ca_file is not set, so no client can log in with it\n" +
				"warning: DIR/pgproxy.yaml:2:3: auth.hba_file: DIR/hba.conf:2: method cert provides no password for logging in to the servers, and the password file has no entry for user \"batch\" on 10.0.0.2:5432\n" +
				"warning: DIR/pgproxy.yaml:2:3: auth.hba_file: DIR/hba.conf:3: method peer provides no password for logging in to the servers, and the password file has no entry for any user on 10.0.0.2:5432\n",
		},
		{
			name:   "the pg_hba.conf that PostgreSQL comes with",
			files:  map[string]string{"pgproxy.yaml": "auth: {hba_file: hba.conf}\n" + backends, "hba.conf": stockHBA},
			stdout: "DIR/pgproxy.yaml: ok\n",
			stderr: "warning: DIR/pgproxy.yaml:1:8: auth.hba_file: DIR/hba.conf has no rule for remote hosts, so remote clients cannot log in; " +
				"add one such as \"host all all 10.0.0.0/24 scram-sha-256\"\n",
		},
		{
			name: "the same where pgproxy listens for this host only",
			files: map[string]string{
				"pgproxy.yaml": "auth: {hba_file: hba.conf}\nlisten: {address: \"localhost:9999\"}\n" + backends,
				"hba.conf":     stockHBA,
			},
			stdout: "DIR/pgproxy.yaml: ok\n",
		},
		{
			name: "the same with an included line for other hosts",
			files: map[string]string{
				"pgproxy.yaml": "auth: {hba_file: hba.conf}\n" + backends,
				"hba.conf":     stockHBA + "include more.conf\n",
				"more.conf":    "host all all 10.0.0.0/24 scram-sha-256\n",
			},
			stdout: "DIR/pgproxy.yaml: ok\n",
		},
		{
			name: "the same with an included line for this host",
			files: map[string]string{
				"pgproxy.yaml": "auth: {hba_file: hba.conf}\n" + backends,
				"hba.conf":     stockHBA + "include more.conf\n",
				"more.conf":    "host all all samehost scram-sha-256\n",
			},
			stdout: "DIR/pgproxy.yaml: ok\n",
			stderr: "warning: DIR/pgproxy.yaml:1:8: auth.hba_file: DIR/hba.conf has no rule for remote hosts, so remote clients cannot log in; " +
				"add one such as \"host all all 10.0.0.0/24 scram-sha-256\"\n",
		},
		{
			name: "editors that put a byte order mark in front",
			files: map[string]string{
				"pgproxy.yaml":     "\ufeff" + backends + "monitor: {password_file: monitor.password}\nauth: {hba_file: hba.conf, password_file: passwords}\n",
				"monitor.password": "\ufeffs3cret\r\n",
				"hba.conf":         "\ufeffhost all all all scram-sha-256\r\n",
				"passwords":        "\ufeff*:*:*:app:s3cret\r\n",
			},
			stdout: "DIR/pgproxy.yaml: ok\n",
		},
		{
			name: "blanks behind passwords",
			files: map[string]string{
				"pgproxy.yaml":     backends + "monitor: {password_file: monitor.password}\nauth: {password_file: passwords}\n",
				"monitor.password": "s3cret \n",
				"passwords":        "# ours \n*:*:*:app:s3cret\t\n",
			},
			stdout: "DIR/pgproxy.yaml: ok\n",
			stderr: "warning: DIR/pgproxy.yaml:4:11: monitor.password_file: the password in DIR/monitor.password begins or ends with white space; remove it unless it is part of the password\n" +
				"warning: DIR/pgproxy.yaml:5:8: auth.password_file: DIR/passwords:2: the password ends with whitespace: remove it unless it is part of the role's password\n",
		},
		{
			name: "quotes and blanks of word processors",
			files: map[string]string{
				"pgproxy.yaml": "auth: {hba_file: hba.conf}\n" + backends,
				"hba.conf":     "host all “app” all scram-sha-256 # ‘ours’\nhost all\u00a0all all scram-sha-256\nhost all \"«a» b\" all scram-sha-256\n",
			},
			stderr: "DIR/pgproxy.yaml:1:8: auth.hba_file: DIR/hba.conf:1: “app” contains a typographic quote, probably copied from a word processor or web page: replace it with the ASCII character\n" +
				"DIR/pgproxy.yaml:1:8: auth.hba_file: DIR/hba.conf:2: \"all\\u00a0all\" contains a non-breaking space, probably copied from a word processor or web page: replace it with the ASCII character\n",
			status: exitFailure,
		},
		{
			name: "files in UTF-16",
			files: map[string]string{
				"pgproxy.yaml": utf16LE(backends + "monitor: {password_file: monitor.password}\nauth: {hba_file: hba.conf, password_file: passwords, user_file: users}\n" +
					"on_event: [{url_file: url, header_file: headers}]\n" +
					"pcp: {unix_socket: pcp.sock, token_file: token, pgpool: {listen: \"127.0.0.1:9897\", users_file: pcp.conf}}\n"),
				"monitor.password": utf16LE("s3cret\r\n"),
				"hba.conf":         utf16LE("include more.conf\r\n"),
				"more.conf":        utf16LE("host all all all scram-sha-256\r\n"),
				"passwords":        utf16LE("*:*:*:app:s3cret\r\n"),
				"users":            utf16LE(`"app" "s3cret"`),
				"url":              utf16LE("https://hooks.example/a\r\n"),
				"headers":          utf16LE("Authorization: s3cret\r\n"),
				"token":            utf16LE(newSecret() + " \r\n"),
				"pcp.conf":         utf16LE("admin:" + strings.Repeat("0", 32)),
			},
			stdout: "DIR/pgproxy.yaml: ok\n",
		},
		{
			name:   "configuration in UTF-16 without a byte order mark",
			files:  map[string]string{"pgproxy.yaml": utf16LE("password: s3cret\n")[2:]},
			stderr: "DIR/pgproxy.yaml: " + hasNUL,
			status: exitFailure,
		},
		{
			name: "other files in UTF-16 without a byte order mark",
			files: map[string]string{
				"pgproxy.yaml":     backends + "monitor: {password_file: monitor.password}\nauth: {hba_file: hba.conf, password_file: passwords}\n",
				"monitor.password": utf16LE("s3cret\r\n")[2:],
				"hba.conf":         utf16LE("host all all all ldap ldapbindpasswd=s3cret\r\n")[2:],
				"passwords":        utf16LE("*:*:*:app:s3cret")[2:],
			},
			stderr: "DIR/pgproxy.yaml:4:11: monitor.password_file: secret file DIR/monitor.password: " + hasNUL +
				"DIR/pgproxy.yaml:5:8: auth.hba_file: DIR/hba.conf:1: " + hasNUL +
				"DIR/pgproxy.yaml:5:28: auth.password_file: DIR/passwords:1: " + hasNUL,
			status: exitFailure,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if text := tt.files["pgproxy.yaml"]; tt.status == exitOK && !strings.Contains(textfile.Decode([]byte(text)), "pcp: ") {
				// Avoid the socket of a real pgproxy on this machine.
				tt.files["pgproxy.yaml"] = text + "pcp: {unix_socket: pcp.sock}\n"
			}
			dir := writeFiles(t, tt.files)
			status, stdout, stderr := pgproxy(t, "check", "-c", filepath.Join(dir, "pgproxy.yaml"))
			plain := strings.NewReplacer(dir, "DIR",
				// The allowed modes depend on the user who runs the test.
				"it must be 0640 or less", "MODE", "it must be 0600 or less, or 0640 and owned by root", "MODE")
			if got := plain.Replace(stdout); got != tt.stdout {
				t.Errorf("stdout: got\n%s\nwant\n%s", got, tt.stdout)
			}
			if got := plain.Replace(stderr); got != tt.stderr {
				t.Errorf("stderr: got\n%s\nwant\n%s", got, tt.stderr)
			}
			if status != tt.status {
				t.Errorf("status: got %d, want %d", status, tt.status)
			}
		})
	}
}

func TestCheckOfNoFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "none.yaml")
	status, stdout, stderr := pgproxy(t, "check", "-c", path)
	want := "pgproxy: read configuration: open " + path + ": no such file or directory\n"
	if status != exitFailure || stdout != "" || stderr != want {
		t.Errorf("status %d, stdout %q, stderr %q; want 1, nothing and %q", status, stdout, stderr, want)
	}
}

func TestCheckTakesTheReference(t *testing.T) {
	file := reference(t)
	status, stdout, stderr := pgproxy(t, "check", "-c", file)
	if status != exitOK || stdout != file+": ok\n" || stderr != "" {
		t.Errorf("status %d, stdout %q, stderr %q", status, stdout, stderr)
	}
}

// reference returns a copy of the reference file that does not point to a real pgproxy on this machine.
func reference(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile("../../configs/pgproxy.yaml")
	if err != nil {
		t.Fatal(err)
	}
	own := strings.Replace(string(text), "unix_socket: "+pcp.DefaultSocket, "unix_socket: pcp.sock", 1)
	if own == string(text) {
		t.Fatal("the reference file does not have the default of pcp.unix_socket")
	}
	return filepath.Join(writeFiles(t, map[string]string{"pgproxy.yaml": own}), "pgproxy.yaml")
}

// TestCheckServers checks that only --servers connects to the servers, and that it connects to all of them
// concurrently. The fake servers respond only after all logins have arrived.
func TestCheckServers(t *testing.T) {
	const logins = 5 // the first one to each of the other servers, plus the monitor role's logins
	var there atomic.Int32
	all := make(chan struct{})
	var addresses []any
	for range 3 {
		s := fake.NewServer(t, func(conn net.Conn) {
			fake.ReadStartup(conn)
			if there.Add(1) == logins {
				close(all)
			}
			select {
			case <-all:
				_, _ = conn.Write(pgwire.AppendError(nil, pgwire.SeverityFatal, pgerrcode.InvalidAuthorizationSpecification, "no", "", ""))
			case <-t.Context().Done():
			}
		})
		addresses = append(addresses, s.Address)
	}
	dir := writeFiles(t, map[string]string{"pgproxy.yaml": fmt.Sprintf(`name: h1
backends:
  - {name: h1, address: %q, agent: h1}
  - {name: h2, address: %q, agent: h2}
  - {name: h3, address: %q, agent: h3}
agent:
  data_directory: /data
  connect: host=%s port=5432 user=postgres
  replication: {options: sslmode=disable}
  timeout: 1m
backend_tls: {mode: disable}
pcp: {unix_socket: pcp.sock}
`, append(addresses, t.TempDir())...)})
	file := filepath.Join(dir, "pgproxy.yaml")
	if status, _, stderr := pgproxy(t, "check", "-c", file); status != exitOK || strings.Contains(stderr, "server") || there.Load() != 0 {
		t.Errorf("status %d, %d logins, %s", status, there.Load(), stderr)
	}
	status, _, stderr := pgproxy(t, "check", "--servers", "-c", file)
	if status != exitOK {
		t.Errorf("status %d", status)
	}
	for _, want := range []string{
		"h2 rejects the role repl from h1 (replication): no", "h3 rejects the role repl from h1 (replication): no",
		"h1: the server refuses the monitor role: no", "h3: the server refuses the monitor role: no",
		"cannot check the failover prerequisites of the local server: connect to the local server",
	} {
		if !strings.Contains(stderr, "warning: "+want) {
			t.Errorf("no %q in\n%s", want, stderr)
		}
	}
}

// TestCheckOldServers checks that --servers names an unsupported version before all other warnings, and that it
// checks the prerequisites of a failover while another tool manages the servers.
func TestCheckOldServers(t *testing.T) {
	refusing := fake.NewServer(t, func(conn net.Conn) {
		fake.ReadStartup(conn)
		_, _ = conn.Write(pgwire.AppendError(nil, pgwire.SeverityFatal, pgerrcode.InvalidAuthorizationSpecification, "no", "", ""))
	})
	old := fake.NewServer(t, func(conn net.Conn) {
		fake.ReadStartup(conn)
		b := pgproto3.NewBackend(conn, conn)
		b.Send(&pgproto3.AuthenticationOk{})
		b.Send(&pgproto3.ParameterStatus{Name: "server_version", Value: "9.6.3"})
		for {
			b.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
			if b.Flush() != nil {
				return
			}
			m, err := b.Receive()
			if err != nil {
				return
			}
			// The server understands only the statement that sets up a session.
			if q, ok := m.(*pgproto3.Query); ok && strings.Contains(q.String, "set_config(") {
				b.Send(&pgproto3.EmptyQueryResponse{})
			} else {
				b.Send(&pgproto3.ErrorResponse{Severity: "ERROR", Code: pgerrcode.UndefinedFunction, Message: "no such function"})
			}
		}
	})
	host, port, _ := net.SplitHostPort(old.Address)
	dir := writeFiles(t, map[string]string{"pgproxy.yaml": fmt.Sprintf(`name: h2
backends:
  - {name: h1, address: %q, agent: h1}
  - {name: h2, address: %q, agent: h2}
failover: {mode: external}
agent:
  data_directory: /data
  connect: host=%s port=%s user=postgres sslmode=disable
  replication: {options: sslmode=disable}
  timeout: 1m
backend_tls: {mode: disable}
pcp: {unix_socket: pcp.sock}
`, refusing.Address, old.Address, host, port)})
	_, _, stderr := pgproxy(t, "check", "--servers", "-c", filepath.Join(dir, "pgproxy.yaml"))
	const want = `warning: h2: the server has version 9.6.3, but pgproxy needs PostgreSQL 13 or later
warning: h1: the server refuses the monitor role: no
warning: h1 rejects the role repl from h2 (replication): no; restore pgproxy's lines in pg_hba.conf`
	if !strings.Contains(stderr, want) || !strings.Contains(stderr, "host replication,postgres repl") || strings.Count(stderr, "9.6.3") != 1 {
		t.Errorf("got\n%s\nwant\n%s", stderr, want)
	}
}
