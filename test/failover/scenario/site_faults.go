package scenario

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
)

// A persistent fault lasts until writes have returned, within these limits.
const (
	persistsAtLeast = 12 * time.Second // longer than failover.fence_after and failover.disk_wait
	persistsAtMost  = 3 * time.Minute
)

const (
	lostPackets = 20              // percentage that packet-loss drops in each direction
	fenceDelay  = 5 * time.Second // default of watchdog.fence.delay
)

// canPersist lists the entries of faults that a cluster has to survive for any length of time.
var canPersist = []string{
	"server-restarted", "server-frozen", "postmaster-frozen", "pgproxy-killed", "pgproxy-frozen", "host-frozen",
	"host-cut", "pair-cut", "one-way", "disk-full", "disk-stalled",
}

// siteFaults lists the faults and operations that are drawn only together with an installation.
var siteFaults = []fault{
	{"host-lost", func(t target) injection {
		return injection{
			what: t.host.Name + " loses power", part: "power", mayReplace: t.host.Name, persists: true,
			begin: func(context.Context) error { return t.host.SwitchOff() },
		}
	}},
	{"disk-readonly", func(t target) injection {
		return injection{
			what: "the disk of " + t.host.Name + " turns read-only", part: "disk of " + t.host.Name, mayReplace: t.host.Name, persists: true,
			begin: func(context.Context) error { return t.host.Disks.Data.MakeReadOnly() },
			end:   func(ctx context.Context) error { return t.host.Reboot(ctx, t.host.Disks.Data) },
		}
	}},
	{"packet-loss", losePackets},
	{"switch-rebooted", rebootSwitch},
	{"slow-fence", fenceSlowly},
	{"disk-restored", restoreDisk},
	{"second-failure", func(t target) injection {
		standby := t.standby()
		return injection{
			what: "the pgproxy of " + standby.Name + " is stopped, and " + t.Primary.Name + " loses power later",
			part: "pgproxy of " + standby.Name, host: t.Primary, alsoAffects: []*rig.Host{standby},
			mayReplace: t.Primary.Name, persists: true, lasts: 2 * persistsAtLeast,
			begin: func(ctx context.Context) error {
				err := standby.StopMember(ctx)
				sleep.For(ctx, persistsAtLeast)
				return errors.Join(err, t.Primary.SwitchOff())
			},
		}
	}},
	{"takeover", func(t target) injection {
		s := injection{
			what: "all hosts except " + t.host.Name + " lose power", part: "power", host: t.other, mayReplace: t.other.Name, persists: true,
			begin: func(context.Context) error { return rig.SwitchOffTogether(except(t.Hosts, t.host)) },
		}
		if len(t.Hosts) > 2 {
			s.waits = waitMajority
		}
		return s.damaging(except(t.Hosts, t.host)...)
	}},
	{"restart", func(t target) injection {
		command := [][]string{{"restart"}, {"restart", "--keep-primary"}}[t.random.IntN(2)]
		return injection{
			what: "an operator runs " + strings.Join(command, " "), part: "operator",
			begin: func(ctx context.Context) error {
				return errors.Join(t.operator.requireAgents(ctx), t.operator.run(ctx, t.host, append(command, "--yes")...))
			},
		}
	}},
	{"reload", func(t target) injection {
		return injection{
			what: "an operator changes the weights and reloads", part: "operator",
			begin: func(ctx context.Context) error {
				return each(t.Hosts, func(h *rig.Host) error {
					if !h.HasServer && t.operator.chaos.plan.Site[site.Files] == "own-files" {
						return nil // the witness's file lists no backend
					}
					return errors.Join(editConfig(h, strings.NewReplacer("weight: 1", "weight: 2", "weight: 2", "weight: 1")), t.operator.run(ctx, h, "reload"))
				})
			},
		}
	}},
	{"remove-and-add", removeAndAdd},
	{"config-set", setGoodValues},
	{"config-fatal", setFatalValues},
	{siteLost, loseSite},
	{siteIsolated, isolateSite},
	{siteBooted, bootSiteAlone},
}

// Menu implements site.Menu.
func Menu(s site.Site) (first, rest []string) {
	for _, f := range siteFaults {
		if (f.name != "slow-fence" || s[site.Hosts] == "fence") && (f.name != "second-failure" || s.Servers() == 5) &&
			(!slices.Contains(wholeSite, f.name) || s.HasSites()) {
			first = append(first, f.name)
		}
	}
	for _, f := range faults {
		if f.name != ClockSteps {
			rest = append(rest, f.name)
		}
	}
	return first, rest
}

func losePackets(t target) injection {
	var block *netlab.Block
	return injection{
		what: fmt.Sprintf("the cable of %s loses %d %% of the packets", t.host.Name, lostPackets),
		part: "network", mayReplace: t.host.Name, persists: true, lasts: longest,
		begin: func(context.Context) (err error) {
			block, err = t.host.Net.LosePackets(lostPackets)
			return err
		},
		end: func(context.Context) error { return block.Remove() },
	}
}

// rebootSwitch interrupts the clients' network, which also connects the fence devices.
func rebootSwitch(t target) injection {
	return injection{
		what: "the switch forwards nothing", part: "network", mayReplace: t.Primary.Name, lasts: persistsAtLeast + t.lasts,
		begin: func(context.Context) (err error) {
			if t.Fence != nil {
				err = t.Fence.Disconnect()
			}
			return errors.Join(err, each(t.Hosts, func(h *rig.Host) error { return h.Net.Cut() }))
		},
		end: func(ctx context.Context) error {
			err := each(t.Hosts, func(h *rig.Host) error { return h.Net.Heal() })
			if t.Fence != nil {
				err = errors.Join(err, t.Fence.Connect())
				sleep.For(ctx, 3*rig.FenceTime) // lets a waiting fence agent act within this round
			}
			return err
		},
	}
}

// fenceSlowly isolates a host while the fence devices need a little less or more time than watchdog.fence.delay.
func fenceSlowly(t target) injection {
	needs, waits := fenceDelay-2*time.Second, wait("")
	if t.random.IntN(2) == 0 {
		needs, waits = fenceDelay+3*time.Second, waitSlowDevice
	}
	return injection{
		what: fmt.Sprintf("%s is cut off, and the fence devices need %v", t.host.Name, needs),
		part: "network", mayReplace: t.host.Name, persists: true, waits: waits,
		begin: func(context.Context) error {
			t.Fence.SetTime(needs)
			err := t.host.Net.Cut()
			for _, cable := range t.host.Cables[1:] {
				err = errors.Join(err, cable.Pull())
			}
			return err
		},
		end: func(context.Context) error {
			t.Fence.SetTime(rig.FenceTime)
			err := t.host.Net.Heal()
			for _, cable := range t.host.Cables[1:] {
				err = errors.Join(err, cable.Plug())
			}
			return err
		},
	}
}

// restoreDisk returns a host to a snapshot that lacks acknowledged rows. In half of the draws all hosts lose power, so
// that no failover precedes the host's return. The other hosts are on when it returns, so pgproxy can notice the loss.
func restoreDisk(t target) injection {
	off := []*rig.Host{t.host}
	if t.random.IntN(2) == 0 {
		off = append(except(t.Hosts, t.host), t.host)
	}
	var restore func() error
	return injection{
		what: fmt.Sprintf("the power of %s fails, and %s returns to a snapshot", names(off), t.host.Name),
		part: "power", mayReplace: t.host.Name, lasts: shortest, damages: off,
		begin: func(ctx context.Context) (err error) {
			if restore, err = t.host.Snapshot(); err != nil {
				return err
			}
			// The snapshot has paused the host, which can be a fault of its own.
			if err := errors.Join(t.operator.chaos.settle(ctx, t.Run), t.awaitAcked(ctx, time.Now(), 40)); err != nil {
				return err
			}
			return rig.SwitchOffTogether(off)
		},
		end: func(context.Context) error { return errors.Join(restore(), each(off, (*rig.Host).SwitchOn)) },
	}
}

// removeAndAdd removes a standby's host and adds it again without any data (docs/administration.md, "Remove a dead host"
// and "Add a host by hand").
func removeAndAdd(t target) injection {
	h, o := t.standby(), t.operator
	return injection{
		what: "an operator removes " + h.Name + " and adds it again", part: "operator", host: h, damages: []*rig.Host{h},
		begin: func(ctx context.Context) error {
			err := errors.Join(o.requireAgents(ctx), h.StopMember(ctx), h.StopServer(ctx, "fast"),
				o.run(ctx, t.Primary, "watchdog", "remove", h.Name, "--yes"), h.DeleteMemberData(), h.DeleteData())
			if err != nil {
				return err
			}
			return addMember(ctx, t.Hosts, t.Primary, h) // status then asks for the rebuild
		},
	}
}
