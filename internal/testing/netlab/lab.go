package netlab

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/vishvananda/netlink"
)

const (
	firstBridge = "br0" // connects the hosts that are at no site
	// maxHostName is the maximum length of a host name. It leaves room for the "p-" prefix of the switch
	// port's name (IFNAMSIZ is 16, including the final NUL).
	maxHostName = 13
	switchName  = "switch" // reserved for the bridge's namespace; no host may use it
)

// labs counts the labs that this process has created, to give each a unique name.
var labs atomic.Int64

// Lab is a switch with hosts connected to it. It is safe for concurrent use.
type Lab struct {
	name string // common prefix of the lab's namespace names
	root string // interface created by AddRoot, or ""

	mu struct {
		sync.Mutex
		hosts  map[string]*Host
		router *router // nil unless the lab has sites
	}
}

// New creates a lab without hosts. The caller must Close it.
func New() (*Lab, error) {
	if os.Geteuid() != 0 {
		return nil, errors.New("make network namespaces: this needs root")
	}
	if _, err := exec.LookPath("nsenter"); err != nil {
		return nil, fmt.Errorf("make network namespaces: %w (Debian: apt-get install util-linux)", err)
	}
	if err := removeStaleLabs(); err != nil {
		return nil, err
	}
	l := &Lab{name: fmt.Sprintf("%s%d-%d", prefix, os.Getpid(), labs.Add(1))}
	l.mu.hosts = map[string]*Host{}
	if err := l.makeSwitch(); err != nil {
		return nil, errors.Join(fmt.Errorf("make switch: %w", err), l.Close())
	}
	return l, nil
}

// Open attaches to a running lab that another process created, given its Name. The caller must not Close it.
func Open(name string) (*Lab, error) {
	l := &Lab{name: name}
	l.mu.hosts = map[string]*Host{}
	found, err := filepath.Glob(filepath.Join(namespaces, name+"-*"))
	if err != nil || len(found) == 0 {
		return nil, fmt.Errorf("open simulated network %s: it no longer exists", name)
	}
	for _, path := range found {
		host := strings.TrimPrefix(filepath.Base(path), name+"-")
		if host != switchName {
			l.mu.hosts[host] = &Host{Name: host, lab: l}
		}
	}
	return l, nil
}

// Name returns the name that identifies the lab to Open.
func (l *Lab) Name() string { return l.name }

func (l *Lab) namespace(host string) string { return l.name + "-" + host }

// makeSwitch creates the bridge. Spanning tree is off, so that ports forward immediately. Multicast snooping
// is off, so that multicast reaches every host.
func (l *Lab) makeSwitch() error {
	if err := makeNamespace(l.namespace(switchName)); err != nil {
		return err
	}
	return inNamespace(l.namespace(switchName), func() error {
		if err := writeSysctl("net/ipv6/conf/default/disable_ipv6", "1"); err != nil {
			return err
		}
		off := false
		br := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: firstBridge}, MulticastSnooping: &off}
		if err := netlink.LinkAdd(br); err != nil {
			return fmt.Errorf("make bridge: %w", err)
		}
		return netlink.LinkSetUp(br)
	})
}

// Add creates a host whose eth0 has the given addresses, such as 10.77.0.11/24 or fd77::11/64.
func (l *Lab) Add(name string, addresses ...string) (*Host, error) {
	return l.add(&Host{Name: name, lab: l}, addresses)
}

func (l *Lab) add(h *Host, addresses []string) (*Host, error) {
	name := h.Name
	if name == "" || len(name) > maxHostName || name == switchName || strings.ContainsAny(name, "/ \"") {
		return nil, fmt.Errorf("add host %q: not a name of 1 to %d bytes", name, maxHostName)
	}
	l.mu.Lock()
	_, exists := l.mu.hosts[name]
	if !exists {
		l.mu.hosts[name] = h // if the setup fails, Close removes the remains
	}
	l.mu.Unlock()
	if exists {
		return nil, fmt.Errorf("add host %s: it exists", name)
	}
	if err := h.make(addresses); err != nil {
		return nil, fmt.Errorf("add host %s: %w", name, err)
	}
	return h, nil
}

func (h *Host) make(addresses []string) error {
	if err := makeNamespace(h.Namespace()); err != nil {
		return err
	}
	if err := h.lab.connect(h.bridge(), h.port(), eth, h.Namespace()); err != nil {
		return err
	}
	return h.Do(func() error {
		lo, err := netlink.LinkByName("lo")
		if err != nil {
			return fmt.Errorf("find lo: %w", err)
		}
		if err := netlink.LinkSetUp(lo); err != nil {
			return fmt.Errorf("bring lo up: %w", err)
		}
		return configure(eth, addresses)
	})
}

// connect creates a veth pair between a new port of a bridge and the interface name in namespace. An empty
// namespace means that of this process.
func (l *Lab) connect(bridge, port, name, namespace string) error {
	target, err := openNamespace(namespace)
	if err != nil {
		return err
	}
	defer target.Close()
	return inNamespace(l.namespace(switchName), func() error {
		br, err := netlink.LinkByName(bridge)
		if err != nil {
			return fmt.Errorf("find bridge: %w", err)
		}
		veth := &netlink.Veth{
			LinkAttrs:     netlink.LinkAttrs{Name: port, MasterIndex: br.Attrs().Index},
			PeerName:      name,
			PeerNamespace: netlink.NsFd(target),
		}
		if err := netlink.LinkAdd(veth); err != nil {
			return fmt.Errorf("make cable: %w", err)
		}
		return netlink.LinkSetUp(veth)
	})
}

// configure brings up an interface in the current namespace and adds its addresses.
func configure(name string, addresses []string) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return fmt.Errorf("find %s: %w", name, err)
	}
	if err := netlink.LinkSetUp(link); err != nil {
		return fmt.Errorf("bring %s up: %w", name, err)
	}
	for _, text := range addresses {
		addr, err := netlink.ParseAddr(text)
		if err != nil {
			return fmt.Errorf("read address: %w", err)
		}
		if addr.IP.To4() == nil {
			addr.Flags = ifaNoDAD // skip duplicate address detection, so the address works immediately
		}
		if err := netlink.AddrAdd(link, addr); err != nil {
			return fmt.Errorf("add address %s: %w", text, err)
		}
	}
	return nil
}

// AddRoot connects this process's namespace to the switch, through a new interface with the given name and
// address. It fails if the machine already has a route that overlaps that network.
func (l *Lab) AddRoot(name, address string) error {
	if err := NetworkFree(address); err != nil {
		return err
	}
	l.root = name
	if err := l.connect(firstBridge, "p-root", name, ""); err != nil {
		return fmt.Errorf("connect this machine to the simulated network: %w", err)
	}
	return configure(name, []string{address})
}

// NetworkFree returns an error if this machine has a route that overlaps the network of address. AddRoot
// makes the same check.
func NetworkFree(address string) error {
	want, err := netip.ParsePrefix(address)
	if err != nil {
		return fmt.Errorf("read address: %w", err)
	}
	routes, err := netlink.RouteList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return fmt.Errorf("read this machine's routes: %w", err)
	}
	for _, r := range routes {
		if r.Dst == nil {
			continue // the default route
		}
		bits, _ := r.Dst.Mask.Size()
		ip, ok := netip.AddrFromSlice(r.Dst.IP)
		if ok && bits > 0 && netip.PrefixFrom(ip.Unmap(), bits).Overlaps(want.Masked()) {
			return fmt.Errorf("connect this machine to the simulated network: its existing route to %s overlaps %s", r.Dst, want.Masked())
		}
	}
	return nil
}

// Host returns the named host. It panics if there is none.
func (l *Lab) Host(name string) *Host {
	l.mu.Lock()
	defer l.mu.Unlock()
	if h := l.mu.hosts[name]; h != nil {
		return h
	}
	panic("BUG: no host is named " + name)
}

// Close kills all processes on the hosts and removes the hosts. It may be called more than once.
func (l *Lab) Close() error {
	var errs []error
	if l.root != "" {
		if link, err := netlink.LinkByName(l.root); err == nil {
			errs = append(errs, netlink.LinkDel(link))
		}
		l.root = ""
	}
	l.mu.Lock()
	clear(l.mu.hosts)
	if l.mu.router != nil {
		errs = append(errs, l.mu.router.stop())
		l.mu.router = nil
	}
	l.mu.Unlock()
	errs = append(errs, removeNamespaces(l.name+"-*"))
	return errors.Join(errs...)
}
