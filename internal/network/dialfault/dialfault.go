// Package dialfault tells how the network has kept a connection from opening.
package dialfault

import (
	"context"
	"errors"
	"net"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
)

// Of returns what kept a connection from opening. It returns "" if err is no such failure, or has another cause
// than the network, such as a host name that does not resolve.
func Of(err error) cluster.Traffic {
	op, ok := errors.AsType[*net.OpError](err)
	_, unresolved := errors.AsType[*net.DNSError](err)
	switch {
	case !ok || op.Op != "dial" || unresolved || exhaustion.Caused(err) || errors.Is(err, context.Canceled):
		return ""
	case exhaustion.NoPorts(err):
		return cluster.LocalPorts
	case op.Timeout():
		return cluster.SilentConnection
	}
	return cluster.RejectedConnection
}
