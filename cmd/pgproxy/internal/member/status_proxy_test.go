package member

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/netip"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/joining/identity"
)

// TestStatusPortProxyHeader checks that only a load balancer may send a PROXY header, and that it need not.
func TestStatusPortProxyHeader(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	const balancer, other = "127.0.0.5", "127.0.0.6"
	s := newStatusServer("", prometheus.NewRegistry(), nil, func(*http.ServeMux) {}, func() (*tls.Certificate, error) { return identity.SelfSigned("h1") })
	s.isBalancer = func(from netip.Addr) bool { return from.String() == balancer }
	ended := make(chan error, 1)
	go func() { ended <- s.serve(t.Context(), listener) }()
	t.Cleanup(func() { <-ended })
	const v1, v2 = "PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n", "\r\n\r\n\x00\r\nQUIT\n\x20\x00\x00\x00"
	for _, c := range []struct {
		from, header string
		want         bool
	}{
		{balancer, "", true},
		{balancer, v1, true},
		{balancer, v2, true},
		{balancer, v1 + v1, false},
		{balancer, "PROXY what\r\n", false},
		{other, "", true},
		{other, v1, false},
		{other, v2, false},
	} {
		client := http.Client{Timeout: time.Minute, Transport: &http.Transport{
			TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
			DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
				conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(c.from)}}).DialContext(ctx, network, address)
				if err == nil {
					_, err = io.WriteString(conn, c.header)
				}
				return conn, err
			},
		}}
		for _, scheme := range []string{"http", "https"} {
			res, err := client.Get(scheme + "://" + listener.Addr().String() + "/healthz")
			if err == nil {
				res.Body.Close()
			}
			if got := err == nil && res.StatusCode == http.StatusOK; got != c.want {
				t.Errorf("%s from %s after %q: served = %v (%v), want %v", scheme, c.from, c.header, got, err, c.want)
			}
		}
	}
}
