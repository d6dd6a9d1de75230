package admission

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/pgproxy/pgproxy/internal/network/unixsocket"
)

// defaultPort is the port number in the name of the Unix socket if no TCP address is configured.
const defaultPort = 9999

// listener is a socket on which clients are accepted.
type listener struct {
	net.Listener
	readOnly bool      // true if this listener's sessions are read-only
	closed   bool      // true between CloseWritePort and ReopenWritePort
	acceptor *Acceptor // nil until clients are accepted
}

func closeAll(listeners []*listener) {
	for _, l := range listeners {
		_ = l.Close()
		if l.acceptor != nil {
			l.acceptor.stop()
		}
	}
}

// portOf returns the port of a host:port address.
func portOf(address string) string {
	_, port, _ := net.SplitHostPort(address) // the address was validated with the configuration
	return port
}

// listen opens all configured listeners. Those for listen.address come first in the result, and those for
// read-only sessions last.
func listen(ctx context.Context, cfg *Config) (listeners []*listener, err error) {
	defer func() {
		if err != nil {
			closeAll(listeners)
		}
	}()
	port := defaultPort
	if cfg.Address != "" {
		if listeners, port, err = listenTCP(ctx, cfg.Address, cfg.Keepalive, false); err != nil {
			return listeners, err
		}
	}
	if cfg.UnixSocketDir != "" {
		path := filepath.Join(cfg.UnixSocketDir, fmt.Sprintf(".s.PGSQL.%d", port))
		l, err := unixsocket.Listen(ctx, path, 0o777) // any local user may connect, as with PostgreSQL's default
		if err != nil {
			return listeners, err
		}
		listeners = append(listeners, &listener{Listener: l})
	}
	if len(listeners) == 0 {
		return nil, errors.New("listen: neither listen.address nor listen.unix_socket_dir is given")
	}
	if cfg.ReadOnly != "" {
		opened, _, err := listenTCP(ctx, cfg.ReadOnly, cfg.Keepalive, true)
		return append(listeners, opened...), err
	}
	return listeners, nil
}

// listenTCP listens on every IP address that the host part of address resolves to. If the port is 0, all
// listeners use the port that the kernel assigns to the first one.
func listenTCP(ctx context.Context, address string, keepalive KeepaliveConfig, readOnly bool) (listeners []*listener, port int, err error) {
	host, service, err := net.SplitHostPort(address)
	if err != nil {
		return nil, 0, fmt.Errorf("listen on %q: %w", address, err)
	}
	hosts := []string{""}
	if ip, err := netip.ParseAddr(host); err == nil {
		hosts[0] = ip.Unmap().String() // the resolver would add 0.0.0.0 to ::, and the two overlap
	} else if host != "" && host != "*" {
		ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		if err != nil {
			return nil, 0, fmt.Errorf("listen on %q: %w", address, err)
		}
		hosts = hosts[:0]
		for _, ip := range ips {
			hosts = append(hosts, ip.Unmap().String())
		}
	}
	lc := net.ListenConfig{
		// Turn off the keepalive defaults of package net. Accepted connections inherit the settings that
		// Control puts on the listener.
		KeepAlive: -1,
		Control: func(_, _ string, rc syscall.RawConn) error {
			_ = setListenerKeepalive(rc, keepalive)
			return errors.Join(setDeferAccept(rc), setNoDelay(rc))
		},
	}
	for _, h := range hosts {
		l, err := lc.Listen(ctx, "tcp", net.JoinHostPort(h, service))
		if err != nil {
			return listeners, 0, err
		}
		_ = keepSending(l.(*net.TCPListener)) // this fails without the capabilities that virtual IPs need anyway
		listeners = append(listeners, &listener{Listener: l, readOnly: readOnly})
		port = l.Addr().(*net.TCPAddr).Port
		service = strconv.Itoa(port)
	}
	return listeners, port, nil
}

// acceptedKeepalive tracks the keepalive settings that accepted connections inherit from their listener.
type acceptedKeepalive struct {
	listener  controller
	known     bool
	keepalive KeepaliveConfig
}

func (a *acceptedKeepalive) has(k KeepaliveConfig) bool { return a.known && a.keepalive == k }

// set changes the listener's keepalive settings for future connections. If that fails, the inherited settings
// are marked as unknown.
func (a *acceptedKeepalive) set(k KeepaliveConfig) {
	a.known = setListenerKeepalive(a.listener, k) == nil
	a.keepalive = k
}
