package pcp

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/joining/identity"
	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// nobody is the ID of an unprivileged user that exists on every system.
const nobody = 65534

// TestOtherUsersAreRefused checks that the socket's mode blocks other users, and that they are rejected by
// user ID even if the mode allows them.
func TestOtherUsersAreRefused(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Fatal("this test starts a program as another user, and needs root for that")
	}
	f := newFixture(t)
	f.start()
	socket := f.address("unix").String()
	if err := os.Chmod(filepath.Dir(socket), 0o755); err != nil {
		t.Fatal(err)
	}
	before := f.log.State().Epoch
	ask := func(uid uint32) string {
		cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^$")
		cmd.Dir = "/"
		cmd.Env = append(os.Environ(), dialEnv+"="+socket)
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
		cmd.Stderr = t.Output() // Under make cover, the process complains that it cannot save its counters.
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return strings.TrimSpace(string(out))
	}
	want := "connect to " + socket + ": permission denied: run the command as root or as the user that pgproxy runs as"
	if got := ask(nobody); got != want {
		t.Errorf("with the socket's mode: %s, want %s", got, want)
	}
	if err := os.Chmod(socket, 0o666); err != nil {
		t.Fatal(err)
	}
	if got, want := ask(nobody), "permission denied for user "+userName(nobody)+": only root and root may connect"; got != want {
		t.Errorf("without it: %s, want %s", got, want)
	}
	if f.log.State().Epoch != before {
		t.Error("the order was carried out")
	}
	if got := ask(0); got != "<nil>" {
		t.Errorf("root: %s", got)
	}
	if !strings.Contains(strings.Join(f.logged.all(), "\n"), "operator connection rejected") {
		t.Error("nobody was told")
	}
}

// TestPeerUnknown checks that a client is rejected if the kernel does not provide its user ID.
func TestPeerUnknown(t *testing.T) {
	s := &Server{}
	r := (&http.Request{}).WithContext(context.WithValue(t.Context(), peerKey{}, peer{uid: 0, known: false}))
	for _, r := range []*http.Request{r, {}} {
		if by, err := s.authenticate(r); err == nil || statusOf(err) != http.StatusForbidden {
			t.Errorf("%q, %v", by, err)
		}
	}
}

// remoteFixture returns a fixture that also listens on TCP.
func remoteFixture(t *testing.T, secret, token string) *fixture {
	f := newFixture(t)
	f.cfg.Listen = "127.0.0.1:0"
	if secret != "" {
		f.deps.TLS = memberTLS(t, secret)
	}
	f.deps.Token = token
	f.start()
	return f
}

func TestRemote(t *testing.T) {
	const (
		noMember = "it is not a pgproxy member, or it uses a different secret or token"
		refused  = "rejected the secret or token"
	)
	other := strings.Repeat("x", 32)
	for _, tt := range []struct {
		name                      string
		secret, token             string // credentials of the server
		clientSecret, clientToken string
		want                      string // expected part of the error; empty for success
	}{
		{"secret", testSecret, "", testSecret, "", ""},
		{"secret beside a token", testSecret, testToken, testSecret, "", ""},
		{"another secret", testSecret, "", other, "", noMember},
		{"token", "", testToken, "", testToken, ""},
		{"token beside a secret", testSecret, testToken, "", testToken, ""},
		{"another token", "", testToken, "", other, noMember},
		{"token where there is none", testSecret, "", "", testToken, refused},
		{"secret where there is none", "", testToken, testSecret, "", refused},
		{"the secret as a token", testSecret, testToken, "", testSecret, noMember},
		{"the token as a secret", testSecret, testToken, testToken, "", noMember},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := remoteFixture(t, tt.secret, tt.token)
			before := f.log.State().Epoch
			_, err := f.remote(tt.clientSecret, tt.clientToken).Detach(t.Context(), "h2", 0)
			switch {
			case tt.want == "" && err != nil:
				t.Error(err)
			case tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)):
				t.Errorf("%v, want %s", err, tt.want)
			}
			if changed := f.log.State().Epoch != before; changed != (tt.want == "") {
				t.Errorf("the state has changed: %t", changed)
			}
		})
	}
}

// TestRemoteWhoIsTold checks that events record the remote operator's name.
func TestRemoteWhoIsTold(t *testing.T) {
	f := remoteFixture(t, testSecret, testToken)
	for want, c := range map[string]*Client{
		operatorName(): f.remote(testSecret, ""),
		"the token":    f.remote("", testToken),
	} {
		if _, err := c.SetFailover(t.Context(), f.log.State().FailoverOff); err != nil {
			t.Fatal(err)
		}
		events := f.log.State().Events
		if got := events[len(events)-1].Text(); !strings.HasSuffix(got, "ordered by "+want) {
			t.Errorf("%q, want by %s", got, want)
		}
	}
}

// TestRemovedSecret checks that an open connection loses its access with the secret.
func TestRemovedSecret(t *testing.T) {
	id, err := identity.New([]byte(testSecret), "h1")
	if err != nil {
		t.Fatal(err)
	}
	f := newFixture(t)
	f.cfg.Listen, f.deps.TLS = "127.0.0.1:0", id.ServerTLS(Protocol)
	f.start()
	client, next := f.remote(testSecret, ""), []byte(strings.Repeat("x", 32))
	for _, secrets := range [][][]byte{{[]byte(testSecret)}, {next, []byte(testSecret)}, {next}} {
		use, err := id.Prepare(secrets[0], secrets[1:]...)
		if err != nil {
			t.Fatal(err)
		}
		use()
		trusted := string(secrets[len(secrets)-1]) == testSecret
		if _, err := client.Nodes(t.Context()); (err == nil) != trusted {
			t.Errorf("the secret is trusted: %t, but Nodes returns %v", trusted, err)
		}
	}

	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	remove, err := id.Prepare([]byte(testSecret))
	if err != nil {
		t.Fatal(err)
	}
	err = f.remote(string(next), "").WatchNodes(ctx, func([]Node) error { remove(); return nil })
	if err == nil || !strings.Contains(err.Error(), "current cluster secret") {
		t.Errorf("WatchNodes returns %v, want a refusal of the removed secret", err)
	}
}

// exchange sends a raw request over a TLS connection with the given configuration, without using Client.
func (f *fixture) exchange(config *tls.Config, header string) (string, error) {
	f.Helper()
	conn, err := (&tls.Dialer{Config: config}).DialContext(f.Context(), "tcp", f.address("tcp").String())
	if err != nil {
		return "", err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	if _, err := io.WriteString(conn, "GET /v1/pools HTTP/1.1\r\nHost: h1\r\nConnection: close\r\n"+header+"\r\n"); err != nil {
		return "", err
	}
	data, err := io.ReadAll(conn)
	return string(data), err
}

// TestStrangers checks handshakes and headers that Client never sends.
func TestStrangers(t *testing.T) {
	f := remoteFixture(t, testSecret, testToken)
	member, err := identity.New([]byte(testSecret), "stranger")
	if err != nil {
		t.Fatal(err)
	}
	operator, err := identity.New([]byte(testToken), "stranger")
	if err != nil {
		t.Fatal(err)
	}
	bare := member.ClientTLS(Protocol)
	bare.Certificates = nil
	if got, err := f.exchange(bare, ""); err == nil {
		t.Errorf("without a certificate: %q", got)
	}
	byToken := operator.ClientTLS(tokenProtocol)
	for header, want := range map[string]string{
		"":                                     "401 Unauthorized",
		"Authorization: Bearer \r\n":           "401 Unauthorized",
		"Authorization: Bearer x" + "\r\n":     "401 Unauthorized",
		"Authorization: " + testToken + "\r\n": "401 Unauthorized",
		"Authorization: Bearer " + testSecret + "\r\n": "401 Unauthorized",
		"Authorization: Bearer " + testToken + "\r\n":  "200 OK",
	} {
		if got, err := f.exchange(byToken, header); err != nil || !strings.HasPrefix(got, "HTTP/1.1 "+want+"\r\n") {
			t.Errorf("%q: %q, %v; want %s", header, got, err, want)
		}
	}
	// Test an HTTP client that offers its own ALPN protocols, or none, and does not verify the certificate.
	for _, protocols := range [][]string{{"h2", "http/1.1"}, nil} {
		config := &tls.Config{InsecureSkipVerify: true, NextProtos: protocols}
		if got, err := f.exchange(config, ""); err != nil || !strings.HasPrefix(got, "HTTP/1.1 401 ") {
			t.Errorf("%q: %q, %v", protocols, got, err)
		}
		if got, err := f.exchange(config, "Authorization: Bearer "+testToken+"\r\n"); err != nil || !strings.HasPrefix(got, "HTTP/1.1 200 ") {
			t.Errorf("%q with the token: %q, %v", protocols, got, err)
		}
	}
	old := &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12}
	if got, err := f.exchange(old, "Authorization: Bearer "+testToken+"\r\n"); err == nil {
		t.Errorf("TLS 1.2: %q", got)
	}
	conn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", f.address("tcp").String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := io.WriteString(conn, "POST /v1/stop HTTP/1.1\r\nHost: h1\r\nAuthorization: Bearer "+testToken+"\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	if got, _ := io.ReadAll(conn); strings.Contains(string(got), "200 OK") || f.stopped.Load() {
		t.Errorf("without TLS: %q", got)
	}
}

// TestPgpoolPrograms checks that a pcp_* tool on the wrong port is told the right port, or how to enable it.
func TestPgpoolPrograms(t *testing.T) {
	for listen, want := range map[string]string{"": "set pcp.pgpool in pgproxy.yaml", "127.0.0.1:9899": "must use port 9899 (pcp.pgpool.listen)"} {
		f := newFixture(t)
		f.cfg.Listen, f.cfg.Pgpool.Listen, f.deps.Token = "127.0.0.1:0", listen, testToken
		f.start()
		conn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", f.address("tcp").String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
		if _, err := io.WriteString(conn, pgpoolHello); err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(conn); err != nil || !strings.HasPrefix(string(got), "E") || !strings.Contains(string(got), want) {
			t.Errorf("pcp.pgpool.listen %q: %q, %v", listen, got, err)
		}
	}
}

// TestNoWayIn checks that the TCP port is not opened without a secret or token.
func TestNoWayIn(t *testing.T) {
	f := newFixture(t)
	f.cfg.Listen = "127.0.0.1:0"
	stop := f.start()
	if _, err := f.client().Nodes(t.Context()); err != nil {
		t.Error(err)
	}
	stop()
	if f.server.mu.addresses["tcp"] != nil {
		t.Error("the port was opened")
	}
	want := "not listening on pcp.listen: it requires watchdog.secret_file or pcp.token_file address=127.0.0.1:0"
	if got := strings.Join(f.logged.all(), "\n"); !strings.Contains(got, want) {
		t.Errorf("logged:\n%s", got)
	}
}

func TestShortTokenIsRefused(t *testing.T) {
	f := newFixture(t)
	f.deps.Token = "hunter2"
	if _, err := New(f.cfg, f.deps); err == nil || !strings.Contains(err.Error(), "pcp.token_file") {
		t.Error(err)
	}
}

// TestSocketIsTakenOver checks that the server removes a stale socket, waits for one that is in use, and
// keeps running in both cases.
func TestSocketIsTakenOver(t *testing.T) {
	first := newFixture(t)
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: first.cfg.UnixSocket, Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	l.SetUnlinkOnClose(false)
	l.Close()
	first.start()
	if _, err := first.client().Nodes(t.Context()); err != nil {
		t.Error(err)
	}
	info, err := os.Stat(first.cfg.UnixSocket)
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("mode %v, %v", info.Mode(), err)
	}

	second := newFixture(t)
	second.cfg.UnixSocket = first.cfg.UnixSocket
	stop := second.start()
	await.Until(t, "the second server reports the first", func(context.Context) error {
		if logged := second.logged.all(); !strings.Contains(strings.Join(logged, "\n"), "another process is listening on this socket") {
			return fmt.Errorf("logged: %q", logged)
		}
		return nil
	})
	stop()
	if _, err := first.client().Nodes(t.Context()); err != nil {
		t.Errorf("the first server has lost its socket: %v", err)
	}
}

// TestExplained checks the messages that an operator sees if the connection fails.
func TestExplained(t *testing.T) {
	dir := t.TempDir()
	for _, tt := range []struct {
		target Target
		want   string
	}{
		{Target{Socket: dir + "/none"}, "connect to " + dir + "/none: no such file or directory: is pgproxy running?"},
		{Target{Host: "127.0.0.1", Port: 1, SecretFile: ""}, "read secret file: open : no such file or directory"},
		{Target{Host: "127.0.0.1", Port: 1, SecretFile: "/dev/null"}, "secret file /dev/null is empty"},
	} {
		c, err := NewClient(tt.target)
		if err == nil {
			_, err = c.Nodes(t.Context())
		}
		if err == nil || err.Error() != tt.want {
			t.Errorf("%+v: %v, want %s", tt.target, err, tt.want)
		}
	}
}

// TestConnectionsAreBounded checks that idle unauthenticated connections cannot lock out an operator for
// long.
func TestConnectionsAreBounded(t *testing.T) {
	f := newFixture(t)
	f.start()
	socket := f.address("unix").String()
	var idle []net.Conn
	for range maxConnections {
		conn, err := (&net.Dialer{}).DialContext(t.Context(), "unix", socket)
		if err != nil {
			t.Fatal(err)
		}
		idle = append(idle, conn)
	}
	answered := make(chan error, 1)
	c := f.client()
	go func() {
		_, err := c.Nodes(t.Context())
		answered <- err
	}()
	for _, conn := range idle {
		_ = conn.Close()
	}
	if err := <-answered; err != nil {
		t.Error(err)
	}
}

// TestPerson checks that events record the user who ran sudo.
func TestPerson(t *testing.T) {
	for _, tt := range []struct{ by, told, want string }{
		{"root", "", "root"},
		{"root", "anna", "anna"},
		{"postgres", "anna", "anna as postgres"},
		{"the token", "two\nlines", "the token"},
	} {
		if got := withSudoUser(tt.by, http.Header{operatorHeader: {tt.told}}); got != tt.want {
			t.Errorf("%q told by %s: %q, want %q", tt.told, tt.by, got, tt.want)
		}
	}
	f := newFixture(t)
	f.start()
	t.Setenv("SUDO_USER", "anna")
	if _, err := f.client().SetFailover(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	events := f.log.State().Events
	if e := newEvent(events[len(events)-1]); !strings.HasPrefix(e.By, "anna") {
		t.Errorf("%+v was ordered by anna", e)
	}
}
