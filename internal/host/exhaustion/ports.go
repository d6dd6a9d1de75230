package exhaustion

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"syscall"
)

// PortsText describes the error that NoPorts recognizes.
const PortsText = "no local port is free in net.ipv4.ip_local_port_range"

// NoPorts reports whether err is a connect that has failed because the local host has no free port. Caused does not
// include that error, because a shortage of ports can last, and then the host cannot serve its clients.
func NoPorts(err error) bool {
	call, ok := errors.AsType[*os.SyscallError](err)
	return ok && call.Syscall == "connect" && errors.Is(call.Err, syscall.EADDRNOTAVAIL) && !lacksIPv6(err)
}

// lacksIPv6 reports whether err is a dial to an IPv6 address for which this host has no source address. Linux gives the
// same error for that as for a lack of ports.
func lacksIPv6(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	if !ok {
		return false
	}
	to, ok := op.Addr.(*net.TCPAddr)
	if !ok || to.IP.To4() != nil {
		return false
	}
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(to.AddrPort())) // This only chooses a route. It sends nothing.
	if err == nil {
		conn.Close()
	}
	return errors.Is(err, syscall.EADDRNOTAVAIL)
}

// Explain adds PortsText to an error that NoPorts recognizes, because the kernel's text does not mention ports. It returns
// any other error unchanged, and also one that already has the text.
func Explain(err error) error {
	if !NoPorts(err) || strings.Contains(err.Error(), PortsText) {
		return err
	}
	return fmt.Errorf("%w (%s)", err, PortsText)
}

// PortsAdvice returns the remedy for a host without a free local port.
func PortsAdvice(host string) string {
	return "find the program that uses up the local ports of " + host + " with ss -tanp, or widen net.ipv4.ip_local_port_range there"
}
