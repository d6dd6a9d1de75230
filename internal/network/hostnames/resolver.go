package hostnames

import (
	"context"
	"errors"
	"net"
	"net/netip"
)

// lookupHost resolves a host name. It uses a new resolver, because a resolver makes a lookup wait for an unanswered
// one for the same name.
//
// Go's resolver prefers the error for the bare name to a failure in a search domain, and so reports a short name as
// unknown while its zone is down. A strict lookup must therefore confirm that the name does not exist. The first lookup
// is not strict, so that a failure in an unrelated search domain hides no answer.
func lookupHost(ctx context.Context, network, host string) ([]netip.Addr, error) {
	answer, err := new(net.Resolver).LookupNetIP(ctx, network, host)
	if !notFound(err) {
		return answer, err
	}
	strict := net.Resolver{StrictErrors: true, Dial: dialStrictly}
	return strict.LookupNetIP(ctx, network, host)
}

// notFound reports whether err says that a host name does not exist.
func notFound(err error) bool {
	e, ok := errors.AsType[*net.DNSError](err)
	return ok && e.IsNotFound
}

// dialStrictly connects to a name server for a strict lookup.
func dialStrictly(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if udp, ok := conn.(*net.UDPConn); ok {
		return refusalAsFailure{udp}, nil
	}
	return conn, err
}

// refusalAsFailure turns the response code REFUSED into SERVFAIL, because even a strict lookup ignores the former. A
// forwarder without an upstream server refuses queries, and so does a name server that has lost its zone.
type refusalAsFailure struct{ *net.UDPConn }

func (c refusalAsFailure) Read(message []byte) (int, error) {
	const codeByte, codeMask, serverFailure, refused = 3, 0x0f, 2, 5 // RFC 1035, section 4.1.1
	n, err := c.UDPConn.Read(message)
	if n > codeByte && message[codeByte]&codeMask == refused {
		message[codeByte] = message[codeByte]&^codeMask | serverFailure
	}
	return n, err
}
