package hostnames

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/net/dns/dnsmessage"

	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// zoneCodes has the response code for the names that end in each key. The code success gives an address. All other
// names do not exist.
type zoneCodes map[string]dnsmessage.RCode

// noResponse makes the name server ignore a query.
const noResponse dnsmessage.RCode = 15

// TestAddressOutlastsFailingZone uses Go's resolver with two search domains, of which the second has the name.
func TestAddressOutlastsFailingZone(t *testing.T) {
	if !inOwnNetwork(t, "nameserver 127.0.0.1\nsearch other.test corp.test\noptions timeout:1 attempts:1\n") {
		return
	}
	const full, kept, dropped = "db1.corp.test.", "[192.0.2.1]", "[]"
	zones := serveNames(t)
	for _, tt := range []struct {
		name  string
		codes zoneCodes
		want  string
	}{
		{"the zone fails", zoneCodes{full: dnsmessage.RCodeServerFailure}, kept},
		{"the zone is refused", zoneCodes{full: dnsmessage.RCodeRefused}, kept},
		{"the zone is silent", zoneCodes{full: noResponse}, kept},
		{"the name is deleted", zoneCodes{}, dropped},
	} {
		for _, host := range []string{"db1", "db1.corp.test"} {
			name := New(slog.New(slog.DiscardHandler)).Name(host + ":5432")
			zones.Store(&zoneCodes{full: dnsmessage.RCodeSuccess, ".other.test.": dnsmessage.RCodeServerFailure})
			await.True(t, host+" resolves although another search domain fails", func() bool {
				_, err := name.Addresses(t.Context(), Server)
				return err == nil
			})
			zones.Store(&tt.codes)
			<-name.lookUp().done
			if all, err := name.Addresses(t.Context(), Server); fmt.Sprint(all) != tt.want {
				t.Errorf("%s: %s has the addresses %v (%v), want %s", tt.name, host, all, err, tt.want)
			}
		}
	}
}

// inOwnNetwork runs the test again in a process that has only a loopback interface, and the given resolv.conf. It returns
// true in that process.
func inOwnNetwork(t *testing.T, resolvConf string) bool {
	const variable = "PGPROXY_TEST_RESOLV_CONF"
	if file := os.Getenv(variable); file != "" {
		loopback := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}
		if err := errors.Join(syscall.Mount(file, "/etc/resolv.conf", "", syscall.MS_BIND, ""), netlink.LinkSetUp(loopback)); err != nil {
			t.Fatal(err)
		}
		return true
	}
	file := filepath.Join(t.TempDir(), "resolv.conf")
	if err := os.WriteFile(file, []byte(resolvConf), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), variable+"="+file, "GODEBUG=netdns=go")
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS | syscall.CLONE_NEWNET,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v:\n%s", err, out)
	}
	return false
}

// serveNames runs a name server on the loopback interface until the test ends.
func serveNames(t *testing.T) *atomic.Pointer[zoneCodes] {
	conn, err := net.ListenPacket("udp", "127.0.0.1:53")
	if err != nil {
		t.Fatal(err)
	}
	var zones atomic.Pointer[zoneCodes]
	var serving sync.WaitGroup
	t.Cleanup(func() {
		conn.Close()
		serving.Wait()
	})
	serving.Go(func() {
		for query := make([]byte, 1500); ; {
			n, from, err := conn.ReadFrom(query)
			if err != nil {
				return
			}
			if response, err := zones.Load().respond(query[:n]); err != nil {
				t.Error(err)
			} else if response != nil {
				_, _ = conn.WriteTo(response, from) // The resolver may have given up.
			}
		}
	})
	return &zones
}

// respond returns the response to a query, or nil if there is none.
func (z zoneCodes) respond(query []byte) ([]byte, error) {
	var m dnsmessage.Message
	if err := m.Unpack(query); err != nil {
		return nil, err
	}
	q := m.Questions[0]
	m.Response, m.RecursionAvailable, m.RCode = true, true, dnsmessage.RCodeNameError
	for suffix, code := range z {
		if strings.HasSuffix(q.Name.String(), suffix) {
			m.RCode = code
		}
	}
	if m.RCode == noResponse {
		return nil, nil
	}
	if m.RCode == dnsmessage.RCodeSuccess && q.Type == dnsmessage.TypeA {
		m.Answers = []dnsmessage.Resource{{
			Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class}, Body: &dnsmessage.AResource{A: [4]byte{192, 0, 2, 1}},
		}}
	}
	return m.Pack()
}
