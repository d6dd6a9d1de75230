package rig

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/dns/dnsmessage"
	"golang.org/x/sys/unix"
)

// zone is the domain of the hosts' names.
const zone = ".rig.test"

// NameServer resolves the names of a cluster's hosts. It runs on the client host.
type NameServer struct {
	conn    net.PacketConn
	hosts   map[string]netip.Addr // by absolute name
	files   map[string]string     // the replacement for each of the machine's files
	delay   atomic.Int64
	delayed atomic.Int64
	running sync.WaitGroup
}

// SetDelay sets the time after which the server responds to a query.
func (s *NameServer) SetDelay(d time.Duration) { s.delay.Store(int64(d)) }

// Delayed returns the number of queries whose response the server has delayed.
func (s *NameServer) Delayed() int64 { return s.delayed.Load() }

// startNameServer starts c.Names, and writes the files with which the hosts use no other source of addresses.
func (c *Cluster) startNameServer() error {
	address := ip(c.o.Subnet, clientNumber)
	s := &NameServer{hosts: map[string]netip.Addr{}, files: map[string]string{}}
	for _, h := range c.Hosts {
		s.hosts[h.Name+zone+"."] = netip.MustParseAddr(h.IP)
	}
	for name, content := range map[string]string{
		"resolv.conf":   "nameserver " + address + "\n",
		"nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
	} {
		own := filepath.Join(c.o.Dir, name)
		if err := c.bin.WriteFile(own, content); err != nil {
			return err
		}
		s.files["/etc/"+name] = own
	}
	err := c.Client.Do(func() (err error) {
		s.conn, err = net.ListenPacket("udp", address+":53") //nolint:noctx // it does not block
		return err
	})
	if err != nil {
		return fmt.Errorf("start name server: %w", err)
	}
	c.Names = s
	s.running.Go(s.serve)
	return nil
}

func (s *NameServer) close() error {
	defer s.running.Wait()
	return s.conn.Close()
}

// serve responds to queries until the socket is closed.
func (s *NameServer) serve() {
	for buffer := make([]byte, 1500); ; {
		n, from, err := s.conn.ReadFrom(buffer)
		if err != nil {
			return
		}
		response, err := s.respond(buffer[:n])
		if err != nil {
			continue
		}
		delay := time.Duration(s.delay.Load())
		if delay > 0 {
			s.delayed.Add(1)
		}
		time.AfterFunc(delay, func() { _, _ = s.conn.WriteTo(response, from) }) // fails if the host or the socket is gone
	}
}

func (s *NameServer) respond(query []byte) ([]byte, error) {
	var m dnsmessage.Message
	if err := m.Unpack(query); err != nil || len(m.Questions) != 1 {
		return nil, errors.New("the query is malformed")
	}
	m.Response, m.Authoritative, m.RecursionAvailable, m.Additionals = true, true, true, nil
	q := m.Questions[0]
	if address, known := s.hosts[q.Name.String()]; !known {
		m.RCode = dnsmessage.RCodeNameError
	} else if q.Type == dnsmessage.TypeA {
		m.Answers = []dnsmessage.Resource{{Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class}, Body: &dnsmessage.AResource{A: address.As4()}}}
	}
	return m.Pack()
}

// listedAs returns the host's name or address in the members' files.
func (h *Host) listedAs() string {
	if h.c.o.Names {
		return h.Name + zone
	}
	return h.IP
}

// start starts cmd on the host. With Options.Names, cmd gets a mount namespace in which it uses the cluster's name server.
func (h *Host) start(cmd *exec.Cmd) error {
	if h.c.Names == nil {
		return h.Net.Start(cmd)
	}
	return onDisposableThread(func() error {
		if err := replaceFiles(h.c.Names.files); err != nil {
			return fmt.Errorf("give %s its name server: %w", h.Name, err)
		}
		return h.Net.Start(cmd)
	})
}

// onDisposableThread calls f on a thread that ends afterwards. That excludes the main thread, which /proc/self describes.
func onDisposableThread(f func() error) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() != os.Getpid() {
			result <- f()
			return
		}
		defer runtime.UnlockOSThread()
		result <- onDisposableThread(f)
	}()
	return <-result
}

// replaceFiles moves the calling thread into a private mount namespace, and mounts each value of files on its key.
func replaceFiles(files map[string]string) error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return err
	}
	mounts, err := os.ReadFile("/proc/thread-self/mounts")
	// The copies of other clusters' disks would keep these mounted through a power cut.
	for line := range strings.Lines(string(mounts)) {
		if f := strings.Fields(line); strings.HasPrefix(f[0], "/dev/loop") && strings.HasPrefix(f[1], os.TempDir()+"/") {
			_ = unix.Unmount(f[1], unix.MNT_DETACH) // fails if the disk has gone with its parent
		}
	}
	for path, replacement := range files {
		err = errors.Join(err, unix.Mount(replacement, path, "", unix.MS_BIND, ""))
	}
	return err
}
