package backend

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/network/hostnames"
	"github.com/pgproxy/pgproxy/internal/postgres/pgaddr"
)

// TestHostNames runs scripts in which each step is "answer>address". The name server's answer is a list of final
// digits of addresses, or a kind of failure. The address is the one that the next connection must reach, or "-"
// if it must fail. Address 9 never responds.
func TestHostNames(t *testing.T) {
	for _, test := range []struct {
		name    string
		standby bool
		script  string
	}{
		{"outage", false, "1>1 silent>1 silent>1 failing>1 silent>1 1>1 2>2"},
		{"never resolved", false, "silent>- failing>- 1>1"},
		{"removed name", false, "1>1 unknown>- silent>- 2>2"},
		{"writer endpoint", false, "1>1 2>2 1>1 2>2"},
		{"reader endpoint", true, "1>1 2>2 1>2 3>2 silent>2 2>2 1>2 later 1>1"},
		{"several addresses", false, "12>1 21>1 23>2 32>2"},
		{"dead address", false, "91>1 91>1 9>-"},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var answer atomic.Value
				c := withTLS(t, DefaultTLS())
				role := cluster.RolePrimary
				if test.standby {
					role = cluster.RoleStandby
				}
				c.deps.State = func() *cluster.State {
					return &cluster.State{Primary: "p", Backends: []cluster.Backend{
						{Name: "p", Status: cluster.StatusUp}, {Name: "b", Address: "db.test:5432", Role: role, Status: cluster.StatusUp},
					}}
				}
				c.deps.Names.Lookup = func(ctx context.Context, _, _ string) (all []netip.Addr, err error) {
					text := answer.Load().(string)
					switch text {
					case "silent":
						<-ctx.Done()
						return nil, &net.DNSError{IsTimeout: true}
					case "failing", "unknown":
						return nil, &net.DNSError{IsNotFound: text == "unknown"}
					}
					for _, digit := range text {
						all = append(all, netip.MustParseAddr("::ffff:192.0.2."+string(digit)))
					}
					return all, nil
				}
				var reached string
				c.deps.Dial = func(ctx context.Context, _, address string) (net.Conn, error) {
					if address == "192.0.2.9:5432" {
						<-ctx.Done()
						return nil, ctx.Err()
					}
					reached = strings.TrimSuffix(strings.TrimPrefix(address, "192.0.2."), ":5432")
					return nil, nil
				}
				for i, step := range strings.Fields(test.script) {
					if step == "later" {
						<-time.After(hostnames.RotationMemory)
						continue
					}
					text, want, _ := strings.Cut(step, ">")
					answer.Store(text)
					reached = "-"
					began := time.Now()
					ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
					_, err := c.open(ctx, "db.test:5432", nil)
					cancel()
					if slow := time.Since(began) > hostnames.LookupWait; reached != want || (err != nil) != (want == "-") || slow && want != "-" && i > 0 {
						t.Errorf("step %d, %s: reached %s after %v: %v", i, step, reached, time.Since(began), err)
					}
					<-time.After(hostnames.LookupRepeat)
				}
				<-time.After(hostnames.LookupTimeout)
			})
		})
	}
}

// TestMovedWithSlowNameServer checks that a probe's connection is compared with the last answer if the current lookup
// takes longer than hostnames.LookupWait.
func TestMovedWithSlowNameServer(t *testing.T) {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	tcp, err := net.DialTCP("tcp", nil, listener.Addr().(*net.TCPAddr))
	if err != nil {
		t.Fatal(err)
	}
	defer tcp.Close()
	// This test uses the real clock, on which two timers of the same length fire in either order.
	c := withTLS(t, DefaultTLS())
	var answered sync.Map
	c.deps.Names.Lookup = func(_ context.Context, _, host string) ([]netip.Addr, error) {
		if _, again := answered.LoadOrStore(host, true); again {
			<-t.Context().Done()
		}
		return []netip.Addr{netip.MustParseAddr("192.0.2.2")}, nil
	}
	var probes sync.WaitGroup
	var missed atomic.Int32
	for i := range 200 {
		to, _ := pgaddr.Parse(fmt.Sprintf("db%d.test:5432", i))
		conn := &namedConn{TCPConn: tcp, connector: c, to: to}
		_, err := c.nameOf(to).Addresses(t.Context(), hostnames.Server)
		must(t, err)
		probes.Go(func() {
			if !conn.Moved(t.Context()) {
				missed.Add(1)
			}
		})
	}
	if probes.Wait(); missed.Load() > 0 {
		t.Errorf("%d probes ignored the last answer", missed.Load())
	}
}
