package invite

import (
	"context"
	"net"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
)

const (
	maxDialed   = 4                       // two addresses of the server, and two ports for clients
	dialTimeout = 3500 * time.Millisecond // allows for two lost packets
)

// Dial connects to the addresses of Host.Dial without sending anything, and returns the value of Preview.Dialed.
func Dial(ctx context.Context, addresses []string) map[string]string {
	results := map[string]string{}
	for _, address := range addresses[:min(len(addresses), maxDialed)] {
		if conn, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "tcp", address); err != nil {
			results[address] = exhaustion.Explain(err).Error()
		} else {
			results[address] = ""
			conn.Close()
		}
	}
	return results
}
