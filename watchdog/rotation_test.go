package watchdog

import (
	"bufio"
	"crypto/tls"
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/joining/identity"
)

// TestSecretRotation follows the manual's steps. A connection that has the old secret works until the last step, and no
// member loses its lease or its leader.
func TestSecretRotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		old, err := identity.New(secret, "h9")
		if err != nil {
			t.Fatal(err)
		}
		conn := tls.Client(g.network.dialStranger(t, g.cfg.member(leader.name).Address), old.ClientTLS(protocolCall))
		responses := bufio.NewReader(conn)
		call := func() error {
			_ = conn.SetDeadline(time.Now().Add(time.Second)) // fails only if conn is closed
			if _, err := io.WriteString(conn, "GET /padded HTTP/1.1\r\nHost: h1\r\n\r\n"); err != nil {
				return err
			}
			_, err := http.ReadResponse(responses, nil)
			return err
		}
		if err := call(); err != nil {
			t.Fatal(err)
		}
		next := []byte("the next secret of this cluster")
		for step, secrets := range [][][]byte{{secret, next}, {next, secret}, {next}} {
			for _, m := range g.running() {
				use, err := m.Watchdog.deps.Identity.Prepare(secrets[0], secrets[1:]...)
				if err != nil {
					t.Fatal(err)
				}
				use()
				g.undisturbed(leader, 2*g.cfg.Lease)
			}
			if err := call(); (err == nil) != (step < 2) {
				t.Errorf("step %d: a call with the old secret returns %v", step+2, err)
			}
		}
	})
}
