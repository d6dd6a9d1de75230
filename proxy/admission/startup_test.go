package admission

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// fakeConn is an in-memory client connection.
type fakeConn struct {
	sync.Mutex
	in, out []byte
	closed  bool
	startup *Startup
}

func (c *fakeConn) Watch(_ int, s *Startup) error {
	c.startup = s
	return nil
}

func (c *fakeConn) Take(b []byte) (int, error) {
	c.Lock()
	defer c.Unlock()
	n := copy(b, c.in)
	if c.in = c.in[n:]; n == 0 {
		return 0, errWouldBlock
	}
	return n, nil
}

func (c *fakeConn) Write(b []byte) (int, error) {
	c.Lock()
	defer c.Unlock()
	c.out = append(c.out, b...)
	return len(b), nil
}

func (c *fakeConn) Close() error {
	c.Lock()
	defer c.Unlock()
	c.closed = true
	return nil
}

func (c *fakeConn) Secure(context.Context, *tls.Config, []byte, time.Duration) (tls.ConnectionState, error) {
	return tls.ConnectionState{}, net.ErrClosed
}
func (c *fakeConn) Resume()                     { go c.startup.Readable(make([]byte, 100)) }
func (c *fakeConn) Post(f func())               { go f() }
func (c *fakeConn) CloseWrite() error           { return nil }
func (c *fakeConn) LocalAddr() net.Addr         { return nil }
func (c *fakeConn) Control(func(uintptr)) error { return net.ErrClosed }

// send feeds b to the startup in pieces, as a slow network would deliver it.
func (c *fakeConn) send(b []byte) {
	for piece := range slices.Chunk(b, 7) {
		c.Lock()
		c.in = append(c.in, piece...)
		c.Unlock()
		c.startup.Readable(make([]byte, 100))
		synctest.Wait()
	}
}

// testStart begins the startup of a client that needs no password. change can modify the dependencies first.
func testStart(t *testing.T, change func(*Deps)) *fakeConn {
	t.Helper()
	return testStartBehind(t, "", change)
}

// testStartBehind is like testStart, with a value for listen.proxy_protocol.
func testStartBehind(t *testing.T, balancers Networks, change func(*Deps)) *fakeConn {
	t.Helper()
	hba, err := auth.ParseHBA(strings.NewReader("host all all all trust\n"), "hba")
	if err != nil {
		t.Fatal(err)
	}
	users, err := auth.NewAuthenticator(auth.AuthenticatorConfig{HBA: hba, Store: auth.NewStore(auth.StoreConfig{
		TTL: time.Minute,
		AuthQuery: func(_ context.Context, user string) (auth.Role, error) {
			return auth.Role{Name: user, Exists: true, CanLogin: true}, nil
		},
	})})
	if err != nil {
		t.Fatal(err)
	}
	deps := Deps{
		Authenticate: users.Prepare,
		Access:       func(context.Context, auth.AccountName) *auth.Access { return nil },
		RecentAccess: func(auth.AccountName, time.Duration) *auth.Access { return nil },
		Open:         func() Conn { return new(fakeConn) },
		Log:          slog.New(slog.DiscardHandler),
	}
	change(&deps)
	rules, err := NewRules(Config{Startup: Limits{Timeout: time.Minute, MaxHalfOpen: 10}, ProxyProtocol: balancers}, deps.Log)
	if err != nil {
		t.Fatal(err)
	}
	a := New(rules, deps)
	t.Cleanup(a.Wait)
	return startOn(t, a)
}

// startOn begins the startup of a connection from testPeer.
func startOn(t *testing.T, a *Admitter) *fakeConn {
	s := a.newStartup(netip.MustParseAddrPort(testPeer), t.Context())
	a.starting.Add(1)
	a.halfOpen.Try(s.slot)
	s.start(-1)
	return s.Conn.(*fakeConn)
}

// TestHandOver checks that the session gets the client's startup parameters and all bytes that followed them.
func TestHandOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got *Client
		served := 0
		conn := testStart(t, func(d *Deps) {
			d.Admit = func(_ context.Context, c *Client) (func(bool), error) {
				got = c
				return func(bool) { served++ }, nil
			}
		})
		query := pgwire.AppendQuery(nil, "SELECT 1")
		conn.send(append(pgwire.AppendStartup(nil, pgwire.Version30, []pgwire.Parameter{
			{Name: "user", Value: "ann"}, {Name: "application_name", Value: "app"}, {Name: "datestyle", Value: "ISO"},
		}), query[:5]...))
		if got == nil || served != 1 {
			t.Fatalf("client %v, its session began %d times", got, served)
		}
		if got.User != "ann" || got.Database != "ann" || got.AppName != "app" || len(got.Params) != 2 || got.Credential == nil {
			t.Errorf("client %+v", got)
		}
		if rest := string(got.Unread) + string(conn.in); rest != string(query[:5]) {
			t.Errorf("%q is left for the session, want %q", rest, query[:5])
		}
		if conn.closed {
			t.Error("the connection was closed")
		}
	})
}

// TestRecentLogin checks that a client whose role was looked up recently is admitted inline on its event
// loop, without another lookup.
func TestRecentLogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		known := &auth.Access{
			Account: auth.Account{Role: 7, Database: 8}, CanLogin: true, Entry: auth.EntryAllowed, Asked: time.Now(),
			Fresh: &auth.Role{Name: "ann", OID: 7, Exists: true, CanLogin: true},
		}
		var got *Client
		conn := testStart(t, func(d *Deps) {
			d.Access = func(context.Context, auth.AccountName) *auth.Access {
				t.Error("a server was asked")
				return nil
			}
			d.RecentAccess = func(name auth.AccountName, age time.Duration) *auth.Access {
				if name != (auth.AccountName{User: "ann", Database: "ann"}) || age != maxAccessAge {
					t.Errorf("asked for %v of the last %v", name, age)
				}
				return known
			}
			d.Admit = func(_ context.Context, c *Client) (func(bool), error) {
				got = c
				return func(bool) {}, nil
			}
		})
		conn.in = pgwire.AppendStartup(nil, pgwire.Version30, []pgwire.Parameter{{Name: "user", Value: "ann"}})
		conn.startup.Readable(make([]byte, 100))
		if got == nil || got.Account.Role != 7 || !got.Asked.Equal(known.Asked) {
			t.Errorf("client %+v", got)
		}
	})
}

// TestNoRoom checks that a client gets an error if Admit rejects it.
func TestNoRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn := testStart(t, func(d *Deps) {
			d.Admit = func(context.Context, *Client) (func(bool), error) {
				return nil, &pgwire.Error{Code: "53300", Message: "full"}
			}
		})
		conn.send(pgwire.AppendStartup(nil, pgwire.Version30, []pgwire.Parameter{{Name: "user", Value: "ann"}}))
		if want := pgwire.AppendError(nil, pgwire.SeverityFatal, "53300", "full", "", ""); string(conn.out) != string(want) || !conn.closed {
			t.Errorf("told %q, closed %v", conn.out, conn.closed)
		}
	})
}

// TestCancelRequest checks that a CancelRequest is passed on with its source address and gets no response.
func TestCancelRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var from netip.AddrPort
		var key string
		conn := testStart(t, func(d *Deps) {
			d.Cancel = func(_ context.Context, by netip.AddrPort, pid uint32, secret []byte) error {
				from, key = by, string(secret)
				return nil
			}
		})
		conn.send(pgwire.AppendCancelRequest(nil, 7, []byte("key!")))
		if key != "key!" || from.Addr().String() != "192.0.2.1" {
			t.Errorf("cancelled by %v with %q", from, key)
		}
		if len(conn.out) > 0 || !conn.closed {
			t.Errorf("told %q, closed %v", conn.out, conn.closed)
		}
	})
}
