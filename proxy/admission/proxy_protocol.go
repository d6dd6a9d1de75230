package admission

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/pires/go-proxyproto"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// A load balancer that uses the PROXY protocol begins each connection with a header that names the client's
// address (HAProxy's "The PROXY protocol, Versions 1 & 2"). The header is not authenticated, so section 2 of
// that document forbids guessing whether one is present. Connections from the networks in
// listen.proxy_protocol must send it, and all others must not.

// Networks is a list of IP networks or single addresses, separated by spaces. It is a string so that the
// configurations that contain it can be compared.
type Networks string

// Parse returns the networks. A single address counts as a network that contains only that address.
func (n Networks) Parse() ([]netip.Prefix, error) {
	var all []netip.Prefix
	for text := range strings.FieldsSeq(string(n)) {
		network, err := netip.ParsePrefix(text)
		if address, notAddress := netip.ParseAddr(text); notAddress == nil && address.Zone() == "" {
			network, err = address.Prefix(address.BitLen())
		}
		if err != nil || network.Addr().Is4In6() {
			return nil, fmt.Errorf("%q is not an IP network such as 10.0.0.0/24", text)
		}
		all = append(all, network)
	}
	return all, nil
}

// ParseOrAll is like Parse, but also accepts the word all for every address.
func (n Networks) ParseOrAll() ([]netip.Prefix, error) {
	items := strings.Fields(string(n))
	for i, text := range items {
		if text == "all" {
			items[i] = "0.0.0.0/0 ::/0"
		}
	}
	return Networks(strings.Join(items, " ")).Parse()
}

// isBalancer reports whether connections from the address must begin with a PROXY header.
func (r *Rules) isBalancer(from netip.Addr) bool {
	return slices.ContainsFunc(*r.balancers, func(n netip.Prefix) bool { return n.Contains(from.Unmap().WithZone("")) })
}

const (
	maxHeaderV1   = 107 // length of the longest version 1 header, including CRLF
	fixedHeaderV2 = 16  // length of the start of a version 2 header, whose last two bytes count the remaining ones
)

var (
	errHeaderMissing = &pgwire.Error{
		Code: pgerrcode.ProtocolViolation, Message: "pgproxy: connections from this address must begin with a PROXY protocol header",
		Hint: "The address is in listen.proxy_protocol. Connect through the load balancer, and enable the PROXY protocol there.",
	}
	errHeaderUnexpected = &pgwire.Error{
		Code: pgerrcode.ProtocolViolation, Message: "pgproxy: unexpected PROXY protocol header",
		Hint: "pgproxy accepts one header at the start of a connection, and only from the networks in listen.proxy_protocol.",
	}
)

// handleProxyHeader consumes the PROXY header if b contains all of it, and adopts the client address in it.
//
// A header without a TCP address leaves the load balancer's address in place. Load balancers send such a
// header for their health checks, and for clients of their own Unix sockets. Those clients must not count as
// local here.
func (x *exchange) handleProxyHeader(b []byte) (used int, n need, err error) {
	if !mayBeProxyHeader(b) {
		return 0, needBytes, errHeaderMissing
	}
	if used = proxyHeaderLen(b); used == 0 {
		return 0, needBytes, nil
	}
	header, err := proxyproto.Read(bufio.NewReaderSize(bytes.NewReader(b[:used]), used))
	if err != nil {
		return 0, needBytes, &pgwire.Error{Code: pgerrcode.ProtocolViolation, Message: "pgproxy: invalid PROXY protocol header: " + err.Error()}
	}
	x.awaitsHeader = false
	if source, ok := header.SourceAddr.(*net.TCPAddr); ok && header.Command.IsProxy() {
		x.Remote = netip.AddrPortFrom(source.AddrPort().Addr().Unmap(), source.AddrPort().Port())
		x.slot.Move(x.Remote.Addr())
	}
	return used, needBytes, nil
}

// mayBeProxyHeader reports whether b begins with the signature of a PROXY header, or with as much of it as
// fits into b.
func mayBeProxyHeader(b []byte) bool {
	begins := func(signature []byte) bool { return bytes.HasPrefix(b, signature[:min(len(b), len(signature))]) }
	return begins(proxyproto.SIGV1) || begins(proxyproto.SIGV2)
}

// proxyHeaderLen returns how many bytes of b the parser needs to accept or reject the header at its start. It
// returns 0 if more bytes must arrive first. The parser cannot wait for them without blocking the event loop.
func proxyHeaderLen(b []byte) int {
	if bytes.HasPrefix(b, proxyproto.SIGV1) {
		if end := bytes.IndexByte(b, '\n'); end >= 0 {
			return end + 1
		}
		if len(b) >= maxHeaderV1 {
			return maxHeaderV1
		}
		return 0
	}
	if len(b) < fixedHeaderV2 {
		return 0
	}
	switch rest := binary.BigEndian.Uint16(b[fixedHeaderV2-2:]); {
	case rest > proxyproto.MaxV2HeaderSize:
		return fixedHeaderV2 // the parser rejects this length, so the rest need not be buffered
	case len(b) >= fixedHeaderV2+int(rest):
		return fixedHeaderV2 + int(rest)
	}
	return 0
}
