package netlab

import (
	"fmt"
	"log"
	"maps"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// RoundTrip is the time that a packet and its response need between two sites.
const RoundTrip = 40 * time.Millisecond

const (
	tunnel      = "wan" // name of the TUN device
	tunnelTable = 100   // routing table whose only route leads into the TUN device
	// queueLength is the number of packets that can be in transit. It holds many TCP windows.
	queueLength = 16384
	// receiveBuffers is net.ipv4.tcp_rmem at a site. It limits a connection to about 20 MB/s, so that a base backup
	// queues too few packets to delay a heartbeat.
	receiveBuffers = "4096 131072 1048576"
	ipv4Header     = 20
	mtu            = 1500
	// longStall is the delay of a packet from which the router logs it. The members cannot tell it from a broken link.
	longStall = 200 * time.Millisecond
)

// router delays the packets between sites, because not every kernel has netem. The switch's namespace routes them into
// a TUN device. The router writes each one back half a RoundTrip later, and the kernel then delivers it.
type router struct {
	device  *os.File
	running sync.WaitGroup

	mu struct {
		sync.Mutex
		isolated map[netip.Prefix]bool
		cut      map[[2]netip.Addr]bool // by source and destination
	}
}

type packet struct {
	data []byte
	due  time.Time
}

func startRouter(namespace string) (*router, error) {
	r := &router{}
	r.mu.isolated, r.mu.cut = map[netip.Prefix]bool{}, map[[2]netip.Addr]bool{}
	if err := inNamespace(namespace, func() (err error) {
		r.device, err = makeTunnel()
		return err
	}); err != nil {
		return nil, fmt.Errorf("start the router between sites: %w", err)
	}
	inTransit := make(chan packet, queueLength)
	r.running.Go(func() { r.receive(inTransit) })
	r.running.Go(func() { r.deliver(inTransit) })
	return r, nil
}

// makeTunnel creates the TUN device and its routing table in the current namespace.
func makeTunnel() (*os.File, error) {
	// A packet returns from the device with the address of a site, which a reverse path filter would reject.
	for name, value := range map[string]string{"ip_forward": "1", "conf/all/rp_filter": "0", "conf/default/rp_filter": "0"} {
		if err := writeSysctl("net/ipv4/"+name, value); err != nil {
			return nil, err
		}
	}
	link := &netlink.Tuntap{
		LinkAttrs: netlink.LinkAttrs{Name: tunnel}, Mode: netlink.TUNTAP_MODE_TUN, Flags: netlink.TUNTAP_NO_PI, Queues: 1, NonPersist: true,
	}
	if err := netlink.LinkAdd(link); err != nil {
		return nil, fmt.Errorf("make TUN device: %w", err)
	}
	everywhere := &net.IPNet{IP: net.IPv4zero, Mask: net.CIDRMask(0, 32)}
	err := netlink.LinkSetTxQLen(link, queueLength)
	if err == nil {
		err = netlink.LinkSetUp(link)
	}
	if err == nil {
		err = netlink.RouteAdd(&netlink.Route{Dst: everywhere, LinkIndex: link.Index, Table: tunnelTable, Scope: unix.RT_SCOPE_LINK})
	}
	if err != nil {
		link.Fds[0].Close()
		return nil, fmt.Errorf("set up TUN device: %w", err)
	}
	return link.Fds[0], nil
}

// divert sends the packets that the current namespace forwards from a bridge into the TUN device.
func divert(bridge string) error {
	rule := netlink.NewRule()
	rule.Family, rule.IifName, rule.Table = netlink.FAMILY_V4, bridge, tunnelTable
	if err := netlink.RuleAdd(rule); err != nil {
		return fmt.Errorf("add routing rule: %w", err)
	}
	return nil
}

// receive queues packets until the device is closed.
func (r *router) receive(inTransit chan<- packet) {
	defer close(inTransit)
	preferThread()
	for buffer := make([]byte, mtu); ; {
		n, err := r.device.Read(buffer)
		if err != nil {
			return
		}
		if n >= ipv4Header && r.passes(netip.AddrFrom4([4]byte(buffer[12:])), netip.AddrFrom4([4]byte(buffer[16:]))) {
			inTransit <- packet{slices.Clone(buffer[:n]), time.Now().Add(RoundTrip / 2)}
		}
	}
}

func (r *router) deliver(inTransit <-chan packet) {
	preferThread()
	var reported time.Time
	for p := range inTransit {
		time.Sleep(time.Until(p.due))
		if stalled := time.Since(p.due); stalled > longStall && p.due.After(reported) {
			reported = time.Now()
			log.Printf("netlab: the router between sites has stalled for %v", stalled.Round(time.Millisecond))
		}
		_, _ = r.device.Write(p.data) // fails only after stop
	}
}

// preferThread gives the goroutine a thread with a high priority, which ends with it. A router that waits for a CPU
// would look like a broken link.
func preferThread() {
	runtime.LockOSThread()
	_ = unix.Setpriority(unix.PRIO_PROCESS, unix.Gettid(), -20) // some environments forbid this
}

func (r *router) stop() error {
	defer r.running.Wait()
	return r.device.Close()
}

func (r *router) passes(from, to netip.Addr) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for site, isolated := range r.mu.isolated {
		if isolated && (site.Contains(from) || site.Contains(to)) {
			return false
		}
	}
	return !r.mu.cut[[2]netip.Addr{from, to}]
}

func (r *router) isolate(site netip.Prefix, isolated bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.isolated[site] = isolated
}

func (r *router) cut(from, to netip.Addr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.cut[[2]netip.Addr{from, to}] = true
}

// heal undoes every cut that involves the address.
func (r *router) heal(address netip.Addr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.mu.cut, func(pair [2]netip.Addr, _ bool) bool { return slices.Contains(pair[:], address) })
}
