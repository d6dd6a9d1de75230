package exhaustion

import (
	"context"
	"net"
	"testing"

	"github.com/pgproxy/pgproxy/internal/exhaustion/exhaustiontest"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestCaused checks that a dial without a free file descriptor is recognized, even if it fails in the DNS
// lookup.
func TestCaused(t *testing.T) {
	open := pgtest.FreePort(t).Address()
	resolver := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "udp", open)
	}}
	dial := func(address string) error {
		d := net.Dialer{Resolver: resolver}
		c, err := d.DialContext(t.Context(), "tcp", address)
		if err == nil {
			c.Close()
		}
		return err
	}
	if err := dial(open); err == nil || Caused(err) {
		t.Errorf("nobody listens: %v", err)
	}
	var byName error
	byAddress := exhaustiontest.WithoutDescriptors(t, func() error {
		byName = dial("h1.invalid:1")
		return dial(open)
	})
	if !Caused(byAddress) || !Caused(byName) {
		t.Errorf("without a file descriptor: %v; by name: %v", byAddress, byName)
	}
}
