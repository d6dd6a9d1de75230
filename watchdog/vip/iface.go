package vip

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// iface is the state of one network interface. The zero value means that the interface does not exist.
type iface struct {
	index       int
	carrier     bool   // true if both IFF_UP and IFF_LOWER_UP are set
	noNeighbors bool   // true for interfaces without ARP, such as loopback and tunnels
	hardware    string // MAC address, formatted by net.HardwareAddr.String
}

// ifaces holds the state of the configured interfaces. watchInterfaces updates it, and the keepers, guards
// and gateway probers read it.
type ifaces struct {
	mu struct {
		sync.Mutex
		byName map[string]iface
	}
	changed notify.Notifier // notified when byName changes
}

func newIfaces(all []Config) *ifaces {
	p := new(ifaces)
	p.mu.byName = make(map[string]iface)
	for i := range all {
		p.mu.byName[all[i].Interface] = iface{}
	}
	return p
}

// get returns the state of the named interface, and a channel that is closed when any interface changes.
func (p *ifaces) get(name string) (iface, <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.byName[name], p.changed.Next()
}

// put stores the state of an interface. It returns the previous state and whether the new one differs.
func (p *ifaces) put(name string, seen iface) (was iface, changed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	was = p.mu.byName[name]
	if was == seen {
		return was, false
	}
	p.mu.byName[name] = seen
	p.changed.Notify()
	return was, true
}

func (p *ifaces) names() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	var names []string
	for name := range p.mu.byName {
		names = append(names, name)
	}
	return names
}

// errNoInterface means that no interface has the given name. Other errors from readIface do not imply that
// the interface is missing.
var errNoInterface = errors.New("no such interface")

// readIface reads the state of the named interface from the kernel.
func readIface(k kernel, name string) (iface, error) {
	link, err := k.LinkByName(name)
	if err != nil {
		if _, missing := errors.AsType[netlink.LinkNotFoundError](err); missing {
			err = errNoInterface
		}
		return iface{}, fmt.Errorf("find interface %s: %w", name, err)
	}
	a := link.Attrs()
	const up = unix.IFF_UP | unix.IFF_LOWER_UP
	return iface{
		index:       a.Index,
		carrier:     a.RawFlags&up == up,
		noNeighbors: a.RawFlags&(unix.IFF_NOARP|unix.IFF_LOOPBACK) != 0,
		hardware:    a.HardwareAddr.String(),
	}, nil
}

// watchInterfaces keeps h.ifaces up to date until ctx ends. A netlink notification only triggers rereading
// all interfaces, so a lost notification does no harm.
func (h *Holder) watchInterfaces(ctx context.Context, k kernel) {
	t := &failureLog{log: h.log}
	for ctx.Err() == nil {
		if err := h.followLinkUpdates(ctx, k); err != nil && ctx.Err() == nil {
			t.failed("watch the interfaces", err)
			sleep.For(ctx, time.Second)
		}
	}
}

// followLinkUpdates rereads the interfaces after each netlink link notification, and at least once a minute.
// It returns on the first error.
func (h *Holder) followLinkUpdates(ctx context.Context, k kernel) error {
	s, err := nl.Subscribe(unix.NETLINK_ROUTE, unix.RTNLGRP_LINK)
	if err != nil {
		return fmt.Errorf("subscribe to changes: %w", err)
	}
	defer s.Close()
	defer context.AfterFunc(ctx, s.Close)()
	if err := s.SetReceiveTimeout(&unix.Timeval{Sec: int64(logthrottle.Interval / time.Second)}); err != nil {
		return fmt.Errorf("set timeout: %w", err)
	}
	missing := make(map[string]*failureLog)
	for {
		if err := h.readIfaces(k, missing); err != nil {
			return err
		}
		_, _, err := s.Receive()
		var errno syscall.Errno
		if err != nil && (!errors.As(err, &errno) || errno != unix.EAGAIN && errno != unix.ENOBUFS) {
			return fmt.Errorf("read changes: %w", err)
		}
	}
}

// readIfaces rereads all configured interfaces and publishes any changes. If an interface cannot be read, its
// stored state stays unchanged.
func (h *Holder) readIfaces(k kernel, missing map[string]*failureLog) error {
	for _, name := range h.ifaces.names() {
		t := missing[name]
		if t == nil {
			t = &failureLog{log: h.log}
			missing[name] = t
		}
		seen, err := readIface(k, name)
		if err != nil && !errors.Is(err, errNoInterface) {
			return err
		}
		if err != nil {
			t.failed("use interface", fmt.Errorf("%w; check vip[].interface", err))
		} else {
			t.recovered()
		}
		was, changed := h.ifaces.put(name, seen)
		if !changed {
			continue
		}
		if was.index != 0 && seen.index != 0 && was.carrier != seen.carrier {
			h.log.Warn("virtual IP: carrier of the interface changed", "interface", name, "carrier", seen.carrier)
		}
		h.recordInterface(name, seen)
	}
	return nil
}

// hardwareAddr parses a MAC address. It returns nil if text is empty or invalid.
func hardwareAddr(text string) net.HardwareAddr {
	hw, err := net.ParseMAC(text)
	if err != nil {
		return nil
	}
	return hw
}
