package invite

import (
	"crypto/tls"
	"errors"
	"io"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"
)

var (
	testKey   = []byte("signing key")
	testToken = NewToken(testKey, time.Unix(2e9, 0))
	testHost  = Host{Name: "h2", Key: NewHostKey()}
)

func TestMistypedTokens(t *testing.T) {
	text := testToken.Text()
	if got, err := ParseToken(" " + strings.ToUpper(text) + "\n"); got != testToken || got.Expires().Unix() != 2e9 {
		t.Fatalf("got %v, %v", got, err)
	}
	for i := range text {
		wrong := []string{text[:i], text[:i] + text[i+1:]}
		for _, c := range strings.ReplaceAll("abcdefghijklmnopqrstuvwxyz0123456789-", text[i:i+1], "") {
			wrong = append(wrong, text[:i]+string(c)+text[i+1:])
		}
		for _, w := range wrong {
			if _, err := ParseToken(w); !errors.Is(err, ErrMistyped) {
				t.Fatalf("%s instead of %s: %v", w, text, err)
			}
		}
	}
}

func TestCommandLine(t *testing.T) {
	for _, address := range []string{"10.0.0.1:9000", "db1:9001", "[fd00::1]:9000", "[fd00::1]:9001"} {
		words := strings.Fields(CommandLine(address, testToken))
		if c, err := NewClient(strings.Trim(words[2], "'"), words[4]); err != nil || c.Address() != address {
			t.Errorf("%s: %v gives %v, %v", address, words, c, err)
		}
	}
}

// serveOnce passes one TLS connection on a loopback port to handle. It returns a client for that port, and a
// function that waits for handle.
func serveOnce(t *testing.T, handle func(*tls.Conn)) (c *Client, wait func()) {
	t.Helper()
	certified := httptest.NewTLSServer(nil)
	certified.Close()
	l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: certified.TLS.Certificates, NextProtos: []string{Protocol}})
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		if conn, err := l.Accept(); err == nil {
			defer conn.Close()
			handle(conn.(*tls.Conn))
		}
	})
	t.Cleanup(func() { l.Close(); wg.Wait() })
	return &Client{address: l.Addr().String(), token: testToken}, wg.Wait
}

func memberWith(offer Offer, keys ...[]byte) func(*tls.Conn) {
	return func(conn *tls.Conn) {
		if _, _, err := Accept(conn, keys); err == nil {
			Respond(conn, offer, nil)
		}
	}
}

func TestTokenSurvivesARotation(t *testing.T) {
	other := []byte("other key")
	for _, keys := range [][][]byte{{testKey}, {testKey, other}, {other, testKey}} {
		c, _ := serveOnce(t, memberWith(Offer{}, keys...))
		if err := c.Admit(t.Context(), testHost); err != nil {
			t.Errorf("keys %q: %v", keys, err)
		}
	}
}

func TestHostSendsNothingToAFakeCluster(t *testing.T) {
	var received []byte
	c, wait := serveOnce(t, func(conn *tls.Conn) {
		conn.Write(make([]byte, memberProofs*proofSize))
		received, _ = io.ReadAll(conn)
	})
	_, err := c.Claim(t.Context(), testHost)
	if wait(); !errors.Is(err, ErrUnproven) || string(received) != string(testToken.header[:]) {
		t.Errorf("the host sent %q, and got %v", received, err)
	}
}

func TestProofsAreBoundToTheConnection(t *testing.T) {
	member, _ := serveOnce(t, memberWith(Offer{}, testKey))
	c, _ := serveOnce(t, func(conn *tls.Conn) { // a proxy that terminates TLS
		next, err := tls.Dial("tcp", member.address, &tls.Config{NextProtos: []string{Protocol}, InsecureSkipVerify: true})
		if err != nil {
			t.Error(err)
			return
		}
		defer next.Close()
		go io.Copy(conn, next)
		io.Copy(next, conn)
	})
	if err := c.Admit(t.Context(), testHost); !errors.Is(err, ErrUnproven) {
		t.Errorf("got %v", err)
	}
}

func TestMemberRefusesItsOwnProof(t *testing.T) {
	var refused error
	c, wait := serveOnce(t, func(conn *tls.Conn) { _, _, refused = Accept(conn, [][]byte{testKey}) })
	conn, err := tls.Dial("tcp", c.address, &tls.Config{NextProtos: []string{Protocol}, InsecureSkipVerify: true})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.Write(testToken.header[:])
	io.CopyN(conn, conn, proofSize)
	io.WriteString(conn, "{}")
	if wait(); refused == nil || !strings.Contains(refused.Error(), "proof is wrong") {
		t.Errorf("got %v", refused)
	}
}

func TestBadMessages(t *testing.T) {
	c, _ := serveOnce(t, memberWith(Offer{}, testKey))
	if err := c.Admit(t.Context(), Host{Name: strings.Repeat("x", maxRequest)}); err == nil {
		t.Error("the member has read an oversized request")
	}
	c, _ = serveOnce(t, memberWith(Offer{Config: File{Path: "/etc/pgproxy/../passwd"}}, testKey))
	if _, err := c.Claim(t.Context(), testHost); err == nil || !strings.Contains(err.Error(), "invalid path") {
		t.Errorf("got %v", err)
	}
	c, _ = serveOnce(t, func(conn *tls.Conn) { io.WriteString(conn.NetConn(), "SSH-2.0-OpenSSH\r\n") })
	if err := c.Admit(t.Context(), testHost); err == nil || !strings.Contains(err.Error(), "not the watchdog port") {
		t.Errorf("got %v", err)
	}
}
