package admission

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// testPeer is the address from which the connections of these tests come.
const testPeer = "192.0.2.1:1000"

// headerV2 builds a version 2 header from the bytes for the command and the address family, and the rest.
func headerV2(command, family byte, rest string) string {
	return "\r\n\r\n\x00\r\nQUIT\n" + string([]byte{command, family, byte(len(rest) >> 8), byte(len(rest))}) + rest
}

const (
	ports      = "\x10\x92\x27\x0f" // 4242 and 9999
	addresses4 = "\xcb\x00\x71\x07" + "\x0a\x00\x00\x01" + ports
	address6   = "\x20\x01\x0d\xb8\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x07"
	mapped6    = "\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\xff\xff\xcb\x00\x71\x07"
)

// validHeaders maps a name to a header and to the client address that pgproxy must adopt from it.
var validHeaders = map[string]struct{ header, client string }{
	"v1 IPv4":          {"PROXY TCP4 203.0.113.7 10.0.0.1 4242 9999\r\n", "203.0.113.7:4242"},
	"v1 IPv6":          {"PROXY TCP6 2001:db8::7 2001:db8::1 4242 9999\r\n", "[2001:db8::7]:4242"},
	"v1 unknown":       {"PROXY UNKNOWN\r\n", testPeer},
	"v2 IPv4":          {headerV2(0x21, 0x11, addresses4), "203.0.113.7:4242"},
	"v2 IPv6":          {headerV2(0x21, 0x21, address6+address6+ports), "[2001:db8::7]:4242"},
	"v2 mapped":        {headerV2(0x21, 0x21, mapped6+mapped6+ports), "203.0.113.7:4242"},
	"v2 extension":     {headerV2(0x21, 0x11, addresses4+"\x04\x00\x03\n\n\n"), "203.0.113.7:4242"},
	"v2 local":         {headerV2(0x20, 0x00, ""), testPeer},
	"v2 local address": {headerV2(0x20, 0x11, addresses4), testPeer},
	"v2 Unix socket":   {headerV2(0x21, 0x31, strings.Repeat("\x00", 216)), testPeer},
}

var annStartup = string(pgwire.AppendStartup(nil, pgwire.Version30, []pgwire.Parameter{{Name: "user", Value: "ann"}}))

// deliver passes each packet to the startup in one read.
func (c *fakeConn) deliver(packets ...string) {
	for _, p := range packets {
		c.Lock()
		c.in = append(c.in, p...)
		c.Unlock()
		c.startup.Readable(make([]byte, 1<<14))
		synctest.Wait()
	}
}

// TestProxyHeader checks every valid header in front of every kind of first packet, with the bytes split into
// two packets at every position.
func TestProxyHeader(t *testing.T) {
	cancel := string(pgwire.AppendCancelRequest(nil, 1, []byte("abcd")))
	for name, c := range validHeaders {
		for kind, first := range map[string]string{"startup": annStartup, "cancel": cancel} {
			t.Run(name+" "+kind, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					stream, want := c.header+first, netip.MustParseAddrPort(c.client)
					for at := range len(stream) {
						var got netip.AddrPort
						conn := testStartBehind(t, "198.51.100.0/24 192.0.2.1", func(d *Deps) {
							prepare := d.Authenticate
							d.Authenticate = func(info auth.ConnInfo) *auth.Exchange {
								if info.Local || info.Remote != want.Addr() {
									t.Errorf("split at %d: the HBA rules see %+v", at, info)
								}
								return prepare(info)
							}
							d.Admit = func(_ context.Context, c *Client) (func(bool), error) {
								got = c.Remote
								return func(bool) {}, nil
							}
							d.Cancel = func(_ context.Context, from netip.AddrPort, _ uint32, _ []byte) error {
								got = from
								return nil
							}
						})
						if conn.deliver(stream[:at], stream[at:]); got != want {
							t.Fatalf("split at %d: the client is %v, want %v; it was sent %q", at, got, want, conn.out)
						}
					}
				})
			})
		}
	}
}

// TestRefusedProxyHeader checks the error for each header that must be refused, and that the connection is
// closed without waiting for more bytes.
func TestRefusedProxyHeader(t *testing.T) {
	type refusal struct {
		balancers    Networks
		stream, want string
	}
	const trusted, invalid = "192.0.2.0/24", "invalid PROXY protocol header"
	v1 := validHeaders["v1 IPv4"].header
	tests := map[string]refusal{
		"missing":        {trusted, annStartup, errHeaderMissing.Message},
		"TLS hello":      {trusted, "\x16\x03\x01\x02\x00", errHeaderMissing.Message},
		"bad address":    {trusted, "PROXY TCP4 203.0.113 10.0.0.1 4242 9999\r\n", invalid},
		"no CR":          {trusted, strings.Replace(v1, "\r", "", 1), invalid},
		"endless line":   {trusted, "PROXY " + strings.Repeat("x", maxHeaderV1), invalid},
		"version 3":      {trusted, headerV2(0x31, 0x11, addresses4), invalid},
		"short address":  {trusted, headerV2(0x21, 0x11, addresses4[:8]), invalid},
		"excessive size": {trusted, headerV2(0x21, 0x11, strings.Repeat("x", 65535))[:fixedHeaderV2], invalid},
	}
	for name, c := range validHeaders {
		tests[name+" without the option"] = refusal{"", c.header + annStartup, errHeaderUnexpected.Message}
		tests[name+" from another network"] = refusal{"192.0.3.0/24 ::/0", c.header + annStartup, errHeaderUnexpected.Message}
		tests[name+" as a second header"] = refusal{trusted, v1 + c.header + annStartup, errHeaderUnexpected.Message}
	}
	for name, c := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				conn := testStartBehind(t, c.balancers, func(*Deps) {})
				if conn.deliver(c.stream); !conn.closed || !bytes.Contains(conn.out, []byte(c.want)) {
					t.Errorf("closed %v after %q, want %q", conn.closed, conn.out, c.want)
				}
			})
		})
	}
}

// TestHalfOpenBehindBalancer checks that the limit on unauthenticated connections evicts one of the client
// that has the most, and not the oldest one of the load balancer.
func TestHalfOpenBehindBalancer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		deps := Deps{Open: func() Conn { return new(fakeConn) }, Log: slog.New(slog.DiscardHandler)}
		rules, err := NewRules(Config{Startup: Limits{Timeout: time.Minute, MaxHalfOpen: 3}, ProxyProtocol: "192.0.2.1"}, deps.Log)
		if err != nil {
			t.Fatal(err)
		}
		a := New(rules, deps)
		var closed []*bool
		for _, client := range []int{7, 8, 8, 9} {
			conn := startOn(t, a)
			conn.deliver(fmt.Sprintf("PROXY TCP4 203.0.113.%d 10.0.0.1 4242 9999\r\n", client))
			closed = append(closed, &conn.closed)
			<-time.After(time.Second)
		}
		if i := slices.IndexFunc(closed, func(c *bool) bool { return *c }); i != 1 {
			t.Errorf("connection %d was evicted, want 1", i)
		}
		a.Stop(errSilent)
		a.Wait()
	})
}

// FuzzProxyHeader checks that a header never makes pgproxy buffer more than a few kilobytes, or take a TCP
// client for a local one.
func FuzzProxyHeader(f *testing.F) {
	for _, c := range validHeaders {
		f.Add([]byte(c.header))
	}
	a := New(&Rules{balancers: new([]netip.Prefix)}, Deps{Open: func() Conn { return new(fakeConn) }})
	f.Fuzz(func(t *testing.T, b []byte) {
		s := a.newStartup(netip.MustParseAddrPort(testPeer), t.Context())
		used, _, err := s.handleProxyHeader(b)
		if used > len(b) || s.Local() || err == nil && used == 0 && len(b) > 5000 {
			t.Errorf("used %d of %d bytes, client %v, error %v", used, len(b), s.Remote, err)
		}
	})
}
