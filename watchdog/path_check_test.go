package watchdog

import (
	"bufio"
	"io"
	"net/http"
	"testing"
	"testing/synctest"
)

// TestPaddedRequestOfRelease150 sends the check of release 1.5.0, which has no ping before it.
func TestPaddedRequestOfRelease150(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		conn, err := g.followers(leader)[0].dial(t.Context(), leader.name, "", protocolCall)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := io.WriteString(conn, "GET /padded HTTP/1.1\r\nHost: member\r\n"+takeoverHeader+": \r\n"+padding+"\r\n"); err != nil {
			t.Fatal(err)
		}
		r, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatal(err)
		}
		defer r.Body.Close()
		if got := len(r.Header.Get("Padding")); r.StatusCode != http.StatusNoContent || got != 10<<10 {
			t.Errorf("the response has the status %d and %d bytes of padding, want 204 and 10 kB", r.StatusCode, got)
		}
	})
}

// TestOnlyALargeExchangeStalls lets a connection stall at the ping, and at the large request.
func TestOnlyALargeExchangeStalls(t *testing.T) {
	for limit, want := range map[int]pathResult{0: pathPassed, 10: pathUnknown, 9000: pathStalled} {
		synctest.Test(t, func(t *testing.T) {
			g, leader := newLeased(t)
			m := g.followers(leader)[0]
			var p pathConn
			defer p.close()
			m.replacePathConn(t.Context(), m.links.to(leader.name)[0], &p)
			g.network.limit(limit, m.name)
			for range 2 {
				if got := p.exchange(m.paddedRequest()); got != want {
					t.Errorf("with writes of up to %d bytes, the result is %d, want %d", limit, got, want)
				}
			}
		})
	}
}
