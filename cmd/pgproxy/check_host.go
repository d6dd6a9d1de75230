package main

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"syscall"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// checkHost warns about addresses, directories and interfaces that the configuration needs but this host does
// not have. These are not errors, because the file may be meant for another host.
func checkHost(f *configs.File) {
	c := f.Config
	for _, l := range c.Listeners() {
		if host, _, err := net.SplitHostPort(l.Address); err == nil && isNonLocal(host) {
			f.AddWarning(l.Key, "%s is not an address of this host, so pgproxy cannot listen on it", host)
		}
	}
	if info, err := os.Stat(c.DataDir); err == nil && !info.IsDir() {
		f.AddWarning("data_dir", "%s is not a directory: pgproxy cannot start", c.DataDir)
	}
	if c.Witness() {
		return
	}
	// Skip the directory of the operator socket, which systemd creates when it starts pgproxy.
	if dir := c.Listen.UnixSocketDir; dir != "" && dir != filepath.Dir(pcp.DefaultSocket) {
		if info, err := os.Stat(dir); errors.Is(err, os.ErrNotExist) || err == nil && !info.IsDir() {
			f.AddWarning("listen.unix_socket_dir", "the directory %s does not exist, so pgproxy cannot create its socket", dir)
		}
	}
	for i, address := range c.VIP {
		if _, err := net.InterfaceByName(address.Interface); err != nil && address.Mode != vip.ModeHooks {
			f.AddWarning(fmt.Sprintf("vip[%d].interface", i), "this host has no interface %s, so it cannot hold the virtual IP", address.Interface)
		} else if o, found := address.FindObstacle(); found {
			f.AddWarning(fmt.Sprintf("vip[%d].interface", i), "%s", diagnosis.AddressFault(o.Kind, o.Detail))
		}
	}
}

// isNonLocal reports whether host is an IP address that this machine cannot bind to. It tries a bind instead
// of listing the interfaces, because the kernel can be configured to allow non-local addresses. It returns
// false for a host name.
func isNonLocal(host string) bool {
	if _, err := netip.ParseAddr(host); err != nil {
		return false
	}
	conn, err := net.ListenPacket("udp", net.JoinHostPort(host, "0"))
	if err == nil {
		conn.Close()
	}
	return errors.Is(err, syscall.EADDRNOTAVAIL)
}
