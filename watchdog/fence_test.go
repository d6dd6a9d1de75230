package watchdog

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// fencedPair is a group of two members whose fence devices need one second. h1 has the primary.
type fencedPair struct {
	*group
	h1, h2    *member
	disks     map[string]*slowDisk
	unplugged atomic.Bool // TCP handshakes fail too, which they do not on a link that is only cut
	off       sync.Map    // names of the hosts that a device was told to switch off
}

// newFencedPair starts the members. Each run of an agent first calls reach, unless that is nil. Each function in
// edits can change the configuration of a member.
func newFencedPair(t *testing.T, mode string, reach func(ctx context.Context, action string) error, edits ...func(member string, c *Config)) *fencedPair {
	p := &fencedPair{}
	agent := func(ctx context.Context, member, action string) (err error) {
		if reach != nil {
			err = reach(ctx, action)
		}
		if err == nil && action == "off" {
			p.off.Store(member, true)
			time.Sleep(time.Second)
			p.members[member].cancel()
		}
		return err
	}
	withServers(t, func(g *group) {
		g.cfg.TwoHosts, p.group, p.disks, p.h1, p.h2 = mode, g, g.slowDisks(), g.members["h1"], g.members["h2"]
		for _, m := range g.members {
			m.tune = func(c *Config) {
				for _, edit := range edits {
					edit(m.name, c)
				}
			}
			addDisk, dial := m.before, g.network.dialer(m.name)
			m.before = func(w *Watchdog) {
				addDisk(w)
				w.fenceAgent = agent
				w.dialer = func(ctx context.Context, network, address string) (net.Conn, error) {
					if p.unplugged.Load() {
						return nil, errors.New("no route to host")
					}
					return dial(ctx, network, address)
				}
			}
		}
	}, "h1", "h2")
	time.Sleep(time.Second)
	return p
}

func (p *fencedPair) unplug() {
	p.unplugged.Store(true)
	p.h1.cutOff()
}

func (p *fencedPair) plug() {
	p.unplugged.Store(false)
	p.network.heal()
}

func (p *fencedPair) wantOff(want ...string) {
	p.t.Helper()
	var got []string
	for name := range p.off.Range {
		got = append(got, name.(string))
	}
	if !slices.Equal(got, want) {
		p.t.Fatalf("the hosts %v were switched off, want %v", got, want)
	}
}

// blockWhile returns an agent that waits for its device as long as down returns true.
func blockWhile(down func(action string) bool) func(context.Context, string) error {
	return func(ctx context.Context, action string) error {
		for down(action) && ctx.Err() == nil {
			sleep.For(ctx, 100*time.Millisecond)
		}
		return ctx.Err()
	}
}

func TestFencingOrderHoldsWhenTheDevicesReturn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var down atomic.Bool
		p := newFencedPair(t, TwoHostsFence, blockWhile(func(string) bool { return down.Load() }))
		down.Store(true)
		p.unplug()
		time.Sleep(20 * time.Second)
		down.Store(false)
		p.h1.continuesAlone()
		p.wantOff("h2")
	})
}

func TestFencingOrderHoldsWhenTheFilesDiffer(t *testing.T) {
	for name, edit := range map[string]func(string, *Config){
		"longer lease on the primary's host": func(member string, c *Config) {
			if member == "h1" {
				c.Lease = 8 * time.Second
			}
		},
		"shorter delay on the standby's host": func(member string, c *Config) {
			if member == "h2" {
				c.Fence.Delay = time.Second
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				slowDevice := func(_ context.Context, action string) error {
					if action == "off" {
						time.Sleep(2 * time.Second)
					}
					return nil // the order is carried out even if its sender is switched off meanwhile
				}
				p := newFencedPair(t, TwoHostsFence, slowDevice, edit)
				p.unplug()
				time.Sleep(time.Minute)
				p.wantOff("h2")
				p.h1.continuesAlone()
			})
		})
	}
}

func TestFencingEndsWhenThePartnerReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var up atomic.Bool
		p := newFencedPair(t, TwoHostsFence, blockWhile(func(action string) bool { return action == "off" && !up.Load() }))
		p.unplug()
		time.Sleep(15 * time.Second)
		p.plug()
		time.Sleep(2 * time.Second)
		up.Store(true)
		time.Sleep(2 * time.Second)
		p.wantOff()
	})
}

func TestAgentWithoutAStatusStillFences(t *testing.T) {
	for _, always := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			var dead atomic.Bool
			p := newFencedPair(t, TwoHostsFence, func(_ context.Context, action string) error {
				if action == "status" && (always || dead.Load()) {
					return errors.New("unknown")
				}
				return nil
			})
			dead.Store(true)
			p.h1.stop()
			p.h2.continuesAlone()
			p.wantOff("h1")
		})
	}
}

func TestSlowPartnerIsNotFenced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFencedPair(t, TwoHostsFence, nil)
		p.h1.cutOff()
		time.Sleep(14 * time.Second)
		p.plug()
		p.united(2)
		p.wantOff()
	})
}

func TestHostWithAFailedDiskIsFenced(t *testing.T) {
	for broken, healthy := range map[string]string{"h1": "h2", "h2": "h1"} {
		synctest.Test(t, func(t *testing.T) {
			p := newFencedPair(t, TwoHostsFence, nil)
			p.members[healthy].lead()
			p.disks[broken].full.Store(true)
			if broken == "h1" {
				p.h1.report.Store(&cluster.Report{Local: &cluster.Local{Server: cluster.ServerPrimary}})
				time.Sleep(20 * time.Second)
				p.wantOff()
				p.h1.report.Store(&cluster.Report{Local: &cluster.Local{Server: cluster.ServerStopped}})
			}
			p.members[healthy].continuesAlone()
			p.wantOff(broken)
		})
	}
}

func TestMemberTestsItsDiskBeforeItFences(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFencedPair(t, TwoHostsFence, nil)
		if err := os.Mkdir(filepath.Join(p.h1.dir, "write-test"), 0o700); err != nil {
			t.Fatal(err)
		}
		p.unplug()
		p.h2.continuesAlone()
		p.wantOff("h1")
	})
}

func TestFenceCheck(t *testing.T) {
	// The shell reads the options as its commands.
	for script, want := range map[string]string{
		"exit 0": "",
		"exit 2": "",
		"password=Tr0ub4dor; echo $password; exit 1": "exit status 1: (hidden)",
		"echo no plug; echo; echo use -h; exit 1":    "exit status 1: no plug; use -h",
		"power_timeout=50":                           "may need 50s: raise watchdog.fence.delay (30s)",
		"power_timeout=150":                          "raise watchdog.fence.timeout (1m0s)",
	} {
		f := Fence{Devices: []FenceDevice{{Member: "h2", Agent: "/bin/sh", Options: []string{script}}}, Delay: 30 * time.Second, Timeout: time.Minute}
		if got := f.Check(t.Context(), "h2", time.Minute); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("Check with %q = %q, want %q", script, got, want)
		}
	}
}

func TestSlowDevice(t *testing.T) {
	f := Default().Fence
	f.Devices = []FenceDevice{{Member: "h1", Agent: "/usr/sbin/fence_aws"}, {Member: "h2", Agent: "/usr/sbin/fence_ipmilan"}}
	for got, want := range map[string]string{f.SlowDevice("h1", 0): "may need 1m0s", f.SlowDevice("h2", 3*time.Second): "may need 6s"} {
		if !strings.Contains(got, want) {
			t.Errorf("SlowDevice = %q, want %q", got, want)
		}
	}
}
