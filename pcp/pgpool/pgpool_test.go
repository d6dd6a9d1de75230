package pgpool

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/goleak"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/clustertest"
	"github.com/pgproxy/pgproxy/pcp"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// start serves a cluster with the primary h1 and the standby h2, and returns the listener's address. The user
// alice has the password "secret".
func start(t *testing.T, version pcp.PgpoolVersion) (address string, log *clustertest.Log) {
	t.Helper()
	log = clustertest.NewLog(cluster.State{Format: cluster.Format})
	for _, c := range []cluster.Command{
		{Kind: cluster.KindConfigure, Backends: []cluster.Spec{{Name: "h1", Address: "10.77.0.11:5432", Weight: 1}, {Name: "h2", Address: "10.77.0.12:5432", Weight: 3}}},
		{Kind: cluster.KindAdoptPrimary, Backend: "h1", Timeline: 1, SystemID: 7},
		{Kind: cluster.KindSetStatus, Backend: "h2", Status: cluster.StatusUp},
		{Kind: cluster.KindSetRole, Backend: "h2", Role: cluster.RoleStandby},
	} {
		c.At = time.Now()
		if _, err := log.Propose(t.Context(), c); err != nil {
			t.Fatal(err)
		}
	}
	ready := make(chan struct{})
	close(ready)
	api, err := pcp.New(pcp.Config{}, pcp.Deps{
		Member: "h1", Cluster: log, Ready: ready, Logger: slog.New(slog.DiscardHandler), Registerer: prometheus.NewRegistry(),
		Reports:      func(context.Context) (map[string]cluster.Reported, error) { return nil, nil },
		Watchdog:     func() pcp.WatchdogStatus { return pcp.WatchdogStatus{Leader: "h1", Quorum: true} },
		LeaseEnd:     func() time.Time { return time.Now().Add(time.Minute) },
		Observations: func() map[string]cluster.Observation { return nil },
		Checks:       func(string) pcp.Checks { return pcp.Checks{} },
	})
	if err != nil {
		t.Fatal(err)
	}
	users := filepath.Join(t.TempDir(), "pcp.conf")
	if err := os.WriteFile(users, []byte("alice:"+md5Hex("secret")+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := New(pcp.PgpoolConfig{UsersFile: users, Version: version}, Deps{Member: "h1", Operator: api.Local, Logger: slog.New(slog.DiscardHandler)})
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error)
	go func() { ended <- s.serve(ctx, l) }()
	t.Cleanup(func() {
		stop()
		<-ended
	})
	return l.Addr().String(), log
}

type client struct {
	*testing.T
	net.Conn
}

func dial(t *testing.T, address string) client {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	return client{t, conn}
}

// ask sends a message and returns the type and payload of the server's next message.
func (c client) ask(sent []byte) (kind byte, payload string) {
	c.Helper()
	if _, err := c.Write(sent); err != nil {
		c.Fatal(err)
	}
	kind, payload, err := readMessage(c)
	if err != nil {
		c.Fatal(err)
	}
	return kind, payload
}

func (c client) login(user, password string) (kind byte, payload string) {
	c.Helper()
	kind, salt := c.ask(rawMessage('M', ""))
	if kind != 'm' || len(salt) != 4 {
		c.Fatalf("salt: %q %q", kind, salt)
	}
	return c.ask(message('R', user, md5Hex(md5Hex(md5Hex(password)+user)+salt)))
}

func TestOperatorOrders(t *testing.T) {
	address, log := start(t, pcp.Pgpool43)
	c := dial(t, address)
	if kind, payload := c.login("alice", "secret"); kind != 'r' || payload != "AuthenticationOK\x00" {
		t.Fatalf("login: %q %q", kind, payload)
	}
	for _, test := range []struct {
		name       string
		sent       []byte
		kind       byte
		payload    string // expected payload, or its prefix
		afterwards cluster.Status
	}{
		{"count", rawMessage('L', ""), 'l', "CommandComplete\x002\x00", cluster.StatusUp},
		{"detach", message('D', "1"), 'd', "CommandComplete\x00", cluster.StatusDetached},
		{"detach again", message('D', "1"), 'E', "SERROR\x00CXX000\x00Mpgproxy: h2 is already detached\x00\x00", cluster.StatusDetached},
		{"attach", message('C', "1"), 'c', "CommandComplete\x00", cluster.StatusWaiting},
		{"detach the primary", message('d', "0"), 'E', "SERROR\x00CXX000\x00Mpgproxy: h1 is the primary\x00\x00", cluster.StatusWaiting},
		{"promote", rawMessage('J', "1 \x00s"), 'E', "SERROR\x00CXX000\x00Mpgproxy: promote requires", cluster.StatusWaiting},
		{"no such node", message('D', "2"), 'E', "SERROR\x00CXX000\x00Mpgproxy: unknown node \"2\"; valid node IDs are 0 to 1", cluster.StatusWaiting},
		{"no number", message('D', "-1"), 'E', "SERROR\x00CXX000\x00Mpgproxy: unknown node", cluster.StatusWaiting},
		{"nothing", rawMessage('D', ""), 'E', "SERROR\x00CXX000\x00Mpgproxy: unknown node", cluster.StatusWaiting},
		{"unknown type", rawMessage('?', "x"), 'E', "SERROR\x00CXX000\x00Mpgproxy: unknown request '?'", cluster.StatusWaiting},
		{"no cache", rawMessage('G', ""), 'E', "SERROR\x00CXX000\x00Mpgproxy: there is no query cache", cluster.StatusWaiting},
	} {
		kind, payload := c.ask(test.sent)
		if kind != test.kind || !strings.HasPrefix(payload, test.payload) {
			t.Errorf("%s: got %q %q, want %q %q", test.name, kind, payload, test.kind, test.payload)
		}
		if status := log.State().Backend("h2").Status; status != test.afterwards {
			t.Errorf("%s: h2 is %v, want %v", test.name, status, test.afterwards)
		}
	}
	events := log.State().Events
	if reason := events[len(events)-1].Why(); reason != "ordered by alice" {
		t.Errorf("reason of the last event: %q", reason)
	}
}

// TestNodeInfoHasTheFormOfTheVersion checks that from version 4.4 on, the replication delay is preceded by a
// field with its unit.
func TestNodeInfoHasTheFormOfTheVersion(t *testing.T) {
	for version, delay := range map[pcp.PgpoolVersion]string{pcp.Pgpool43: "0", pcp.Pgpool44: "0 0"} {
		address, log := start(t, version)
		c := dial(t, address)
		c.login("alice", "secret")
		since := log.State().Backend("h2").Since.Unix()
		for i, want := range []string{
			"ArraySize 1 ", fmt.Sprintf("NodeInfo 10.77.0.12 5432 2 0 unknown 1610612735.250000 3 unknown %s   %d ", delay, since), "CommandComplete ",
		} {
			sent := message('I', "1")
			if i > 0 {
				sent = nil
			}
			if kind, payload := c.ask(sent); kind != 'i' || strings.ReplaceAll(payload, "\x00", " ") != want {
				t.Errorf("%s: got %q %q, want %q", version, kind, payload, want)
			}
		}
	}
}

func TestStrangersAreRefused(t *testing.T) {
	address, _ := start(t, pcp.Pgpool43)
	for _, who := range [][2]string{{"alice", "wrong"}, {"bob", "secret"}, {"", ""}} {
		c := dial(t, address)
		if kind, payload := c.login(who[0], who[1]); kind != 'E' || !strings.Contains(payload, "wrong user name or password") {
			t.Errorf("%q: %q %q", who, kind, payload)
		}
		if _, err := c.Read(make([]byte, 1)); err == nil {
			t.Errorf("%q: the connection stays", who)
		}
	}
	for name, sent := range map[string][]byte{
		"request before the login": rawMessage('L', ""),
		"proof before the salt":    message('R', "alice", md5Hex("secret")),
		"too short":                binary.BigEndian.AppendUint32([]byte{'M'}, 3),
		"negative":                 binary.BigEndian.AppendUint32([]byte{'M'}, 1<<31),
		"too long":                 binary.BigEndian.AppendUint32([]byte{'M'}, maxLength+1),
		"of PostgreSQL":            {0, 0, 0, 8, 4, 210, 22, 47},
	} {
		if kind, payload := dial(t, address).ask(sent); kind != 'E' || !strings.HasPrefix(payload, "SFATAL\x00") {
			t.Errorf("%s: %q %q", name, kind, payload)
		}
	}
	c := dial(t, address)
	c.ask(rawMessage('M', ""))
	if kind, _ := c.ask(rawMessage('R', "alice")); kind != 'E' {
		t.Errorf("proof without a digest: %q", kind)
	}
}

// pipeListener accepts one end of a pipe and then blocks until it is closed.
type pipeListener struct {
	conns  chan net.Conn
	closed context.Context
	close  context.CancelFunc
}

func (l pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed.Done():
		return nil, net.ErrClosed
	}
}

func (l pipeListener) Close() error {
	l.close()
	return nil
}

func (l pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

// TestSilentClientIsLeft checks that a client that sends nothing, or half a message, is disconnected after
// the timeout.
func TestSilentClientIsLeft(t *testing.T) {
	for _, sent := range []string{"", "M\x00\x00"} {
		synctest.Test(t, func(t *testing.T) {
			l := pipeListener{conns: make(chan net.Conn, 1)}
			l.closed, l.close = context.WithCancel(t.Context())
			s := New(pcp.PgpoolConfig{}, Deps{Logger: slog.New(slog.DiscardHandler)})
			ctx, stop := context.WithCancel(t.Context())
			ended := make(chan error)
			go func() { ended <- s.serve(ctx, l) }()
			here, there := net.Pipe()
			l.conns <- there
			began := time.Now()
			if _, err := io.WriteString(here, sent); err != nil {
				t.Error(err)
			}
			if _, err := io.ReadAll(here); err != nil {
				t.Error(err)
			}
			if took := time.Since(began); took != loginTimeout {
				t.Errorf("%q: closed after %v, want %v", sent, took, loginTimeout)
			}
			stop()
			<-ended
		})
	}
}

func TestParseUsers(t *testing.T) {
	sum := md5Hex("secret")
	for _, test := range []struct{ content, err string }{
		{"# a comment\n\nalice:" + sum + "\r\nbob:" + strings.ToUpper(sum), ""},
		{"", "the file contains no users"},
		{"alice\n", "line 1: want name:md5, with the hash from pg_md5"},
		{"\nalice:secret", "line 2: want name:md5, with the hash from pg_md5"},
		{":" + sum, "line 1: want name:md5, with the hash from pg_md5"},
		{"alice:" + sum + "00", "line 1: want name:md5, with the hash from pg_md5"},
		{"alice:" + sum + "\nalice:" + sum, "line 2: duplicate user alice"},
	} {
		users, err := parseUsers(test.content)
		if test.err == "" && (err != nil || len(users) != 2 || users["bob"] != sum) || test.err != "" && (err == nil || err.Error() != test.err) {
			t.Errorf("%q: %v, %v, want %q", test.content, users, err, test.err)
		}
	}
}

func FuzzReadMessage(f *testing.F) {
	f.Add(rawMessage('M', ""))
	f.Add(message('R', "alice", md5Hex("secret")))
	f.Fuzz(func(t *testing.T, data []byte) {
		kind, payload, err := readMessage(bytes.NewReader(data))
		if again := rawMessage(kind, payload); err == nil && !bytes.HasPrefix(data, again) {
			t.Errorf("%q became %q", data, again)
		}
	})
}

func TestOperatorsAreLimited(t *testing.T) {
	address, _ := start(t, pcp.Pgpool43)
	var first client
	for i := range maxOperators {
		c := dial(t, address)
		if kind, text := c.login("alice", "secret"); kind != 'r' {
			t.Fatalf("login %d: %q", i, text)
		}
		if i == 0 {
			first = c
		}
	}
	if _, text := dial(t, address).login("alice", "secret"); !strings.Contains(text, "too many operator connections") {
		t.Errorf("one login too many: %q", text)
	}
	if _, err := first.Write(rawMessage('X', "")); err != nil {
		t.Fatal(err)
	}
	_, _ = io.ReadAll(first) // read until the server closes the connection
	if kind, text := dial(t, address).login("alice", "secret"); kind != 'r' {
		t.Errorf("login after another one has ended: %q", text)
	}
}

func TestWrongPasswordsAreSlowedAndCounted(t *testing.T) {
	users := filepath.Join(t.TempDir(), "pcp.conf")
	if err := os.WriteFile(users, []byte("alice:"+md5Hex("secret")+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		l := pipeListener{conns: make(chan net.Conn, 1)}
		l.closed, l.close = context.WithCancel(t.Context())
		refused := make(chan struct{}, 15)
		s := New(pcp.PgpoolConfig{UsersFile: users}, Deps{Logger: slog.New(slog.DiscardHandler), Refused: func() { refused <- struct{}{} }})
		go func() { _ = s.serve(t.Context(), l) }()
		began := time.Now()
		for range cap(refused) {
			here, there := net.Pipe()
			l.conns <- there
			if _, text := (client{t, here}).login("alice", "guess"); !strings.Contains(text, "wrong user name or password") {
				t.Fatal(text)
			}
		}
		if took := time.Since(began); took != 5*time.Second || len(refused) != cap(refused) {
			t.Errorf("15 wrong passwords took %v, and %d were counted", took, len(refused))
		}
	})
}
