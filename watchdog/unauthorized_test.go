package watchdog

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/joining/identity"
)

func TestStrangersAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		address := g.cfg.member(leader.name).Address
		stranger, err := identity.New([]byte("another secret of another cluster"), "h2")
		if err != nil {
			t.Fatal(err)
		}
		dial := func() net.Conn { return g.network.dialStranger(t, address) }
		refused := func(name string, c io.Reader) {
			t.Helper()
			// The server may send a short TLS alert before it closes. A real response would be longer.
			if data, err := io.ReadAll(c); len(data) > 100 || errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("%s: %d bytes, %v", name, len(data), err)
			}
		}
		for name, text := range map[string]string{
			"HTTP":    "POST /status HTTP/1.1\r\nHost: h1\r\nContent-Length: 2\r\n\r\n{}",
			"garbage": strings.Repeat("\x00\xff\x16\x03", 1000),
		} {
			c := dial()
			io.WriteString(c, text) // the server may close the connection during the write
			refused(name, c)
		}
		for _, protocol := range []string{protocolRaft, protocolCall} {
			cfg := stranger.ClientTLS(protocol)
			cfg.InsecureSkipVerify = true
			c := tls.Client(dial(), cfg)
			io.WriteString(c, "POST /status HTTP/1.1\r\nHost: h1\r\nContent-Length: 2\r\n\r\n{}")
			refused("another secret, "+protocol, c)
		}

		// This peer knows the secret, but addresses another server or belongs to another cluster.
		friend, err := identity.New(secret, "h2")
		if err != nil {
			t.Fatal(err)
		}
		n := leader.node.Load()
		for name, hello := range map[string]raftHandshake{
			"old incarnation": {To: leader.name + "/0000000000000000", Cluster: n.clusterID()},
			"other cluster":   {To: n.id, Cluster: "0000000000000000"},
			"no cluster":      {To: n.id},
		} {
			c := tls.Client(dial(), friend.ClientTLS(protocolRaft))
			if err := hello.write(c); err != nil {
				t.Fatal(err)
			}
			refused(name, c)
		}
		if _, _, ok := leader.Leading(); !ok {
			t.Error("the leader leads no more")
		}
	})
}

func TestCallsAreReadStrictly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		client := g.stranger("h2")
		for _, c := range []struct{ verb, body, want string }{
			{"nonce", `{"to": "x", "term": 1, "nonce": "n"}`, "the nonce is meant for x"},
			{"nonce", `{"to": "x", "extra": 1}`, "unknown field"},
			{"propose", `{"command": {"kind": "dance"}}`, "unknown kind"},
			{"propose", `{"command": {"kind": "attach", "dance": 1}}`, "unknown field"},
			{"propose", `{`, "unexpected EOF"},
			{"hello", `{} {}`, "unexpected data after"},
			{"hello", `{"pad": "` + strings.Repeat("x", maxRequest) + `"}`, "too large"},
			{"lease", `{"id": "h9/0", "future": true}`, "not a member"},
			{"lease", fmt.Sprintf(`{"id": %q}`, leader.node.Load().id), "not a member"}, // h2 uses the leader's ID
			{"join", `{"id": "h9/0", "address": "10.0.0.1:9000"}`, "h2 cannot join under another member's ID h9/0"},
			{"remove", `{"Name": "h9"}`, "not a member"},
		} {
			r, err := client.Post("https://"+g.cfg.member(leader.name).Address+"/"+c.verb, "application/json", strings.NewReader(c.body))
			if err != nil {
				t.Errorf("%s %.40s: %v", c.verb, c.body, err)
				continue
			}
			data, err := io.ReadAll(r.Body)
			r.Body.Close()
			if err != nil || r.StatusCode == http.StatusOK || !strings.Contains(string(data), c.want) {
				t.Errorf("%s %.40s: %s %s, want %q", c.verb, c.body, r.Status, data, c.want)
			}
		}
	})
}

// TestRemovedMembersOrderNothing checks that a peer that knows the secret but is not a member can query the
// cluster but cannot change it.
func TestRemovedMembersOrderNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		client := g.stranger("h9")
		for verb, body := range map[string]string{
			"propose": `{"command": {"kind": "detach", "backend": "h1"}}`, "remove": `{"Name": "h2"}`,
			"add": `{"Name": "h8", "Address": "10.0.0.1:9000"}`, "confirm": `{}`, "status": `{}`,
			"operate": `{"verb": "kill", "order": {"session": 1}}`,
		} {
			r, err := client.Post("https://"+g.cfg.member(leader.name).Address+"/"+verb, "application/json", strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			data, err := io.ReadAll(r.Body)
			r.Body.Close()
			if refused := strings.Contains(string(data), "h9 may not call "+verb+": not a member"); err != nil || refused != (verb != "status") {
				t.Errorf("%s: %s %s", verb, r.Status, data)
			}
		}
	})
}

// dialStranger connects to a member's port without sending anything.
func (n *network) dialStranger(t *testing.T, address string) net.Conn {
	t.Helper()
	c, err := n.dialer("stranger")(t.Context(), "tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	if err := c.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	return c
}

// stranger returns an HTTP client that makes calls under the given member name.
func (g *group) stranger(name string) *http.Client {
	g.t.Helper()
	id, err := identity.New(secret, name)
	if err != nil {
		g.t.Fatal(err)
	}
	return &http.Client{Transport: &http.Transport{
		DialContext: g.network.dialer(name), TLSClientConfig: id.ClientTLS(protocolCall), DisableKeepAlives: true,
	}}
}
