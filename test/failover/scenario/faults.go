package scenario

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// These constants are the shortest fault durations that justify a failover. Each is half of the time for
// which pgproxy tolerates the condition (docs/dev/safety.md, S4), because on a busy machine a fault can last
// longer than planned.
const (
	hungAfter  = 1500 * time.Millisecond
	cutAfter   = 500 * time.Millisecond
	stallAfter = 5 * time.Second
	haltAfter  = 2500 * time.Millisecond
)

// slowLink is the bandwidth of a throttled host, in kilobits per second.
const slowLink = 2000

// target holds the randomly drawn parameters of a fault: the affected host, a second host and the duration.
type target struct {
	*Run
	random      *rand.Rand
	host, other *rig.Host
	lasts       time.Duration
	outsiders   outsiders // set only if Chaos.Day is set
}

// replaceableAfter returns the name of the target host if the fault lasts at least the given time, which
// justifies a failover. Otherwise it returns "".
func (t target) replaceableAfter(least time.Duration) string {
	if t.lasts >= least {
		return t.host.Name
	}
	return ""
}

// stopByHand stops a server as an operator would. A fast shutdown waits up to wal_sender_timeout for a standby that
// another fault of the round has cut off, so the operator resorts to an immediate shutdown.
func stopByHand(ctx context.Context, h *rig.Host) error {
	fast, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	if err := h.StopServer(fast, "fast"); err == nil || fast.Err() == nil {
		return err
	}
	return h.StopServer(ctx, "immediate")
}

// fault is a named kind of failure. Its function on creates the injection for a target.
type fault struct {
	name string
	on   func(target) injection
}

// faults lists all kinds of random faults. Each is drawn with the same probability.
var faults = []fault{
	{"server-killed", func(t target) injection {
		return injection{
			what: "the server of " + t.host.Name + " is killed", part: "server of " + t.host.Name, mayReplace: t.host.Name,
			begin: func(context.Context) error { return t.host.KillServer() },
		}
	}},
	{"server-restarted", func(t target) injection {
		return injection{
			what: "an operator stops the server of " + t.host.Name + ", and starts it again", part: "server of " + t.host.Name, mayReplace: t.replaceableAfter(haltAfter),
			begin: func(ctx context.Context) error { return stopByHand(ctx, t.host) },
			end:   func(ctx context.Context) error { return startStopped(ctx, t.host) },
		}
	}},
	{"server-frozen", func(t target) injection {
		return injection{
			what: "the server of " + t.host.Name + " is frozen", part: "server of " + t.host.Name, mayReplace: t.replaceableAfter(hungAfter),
			begin: func(context.Context) error { return t.host.FreezeServer() },
			end:   func(context.Context) error { return t.host.ThawServer() },
		}
	}},
	{"postmaster-frozen", func(t target) injection {
		return injection{
			what: "the postmaster of " + t.host.Name + " is frozen", part: "server of " + t.host.Name, mayReplace: t.replaceableAfter(hungAfter),
			begin: func(context.Context) error { return t.host.FreezePostmaster() },
			end:   func(context.Context) error { return t.host.ThawServer() },
		}
	}},
	{"pgproxy-killed", func(t target) injection {
		return injection{
			what: "the pgproxy of " + t.host.Name + " is killed", part: "pgproxy of " + t.host.Name,
			begin: func(context.Context) error { return t.host.KillMember() },
			end:   func(context.Context) error { return restart(t.host) },
		}
	}},
	{"pgproxy-frozen", func(t target) injection {
		return injection{
			what: "the pgproxy of " + t.host.Name + " is frozen", part: "pgproxy of " + t.host.Name,
			begin: func(context.Context) error { return t.host.FreezeMember() },
			end:   func(context.Context) error { return t.host.ThawMember() },
		}
	}},
	{"pgproxy-forgets", func(t target) injection {
		return injection{
			what: "the pgproxy of " + t.host.Name + " is killed, and its data_dir is empty", part: "pgproxy of " + t.host.Name, wipesDataDir: true,
			begin: func(context.Context) error { return t.host.KillMember() },
			end: func(context.Context) error {
				<-t.host.MemberEnded()
				return errors.Join(t.host.DeleteMemberData(), t.host.StartMember())
			},
		}
	}},
	{"pgproxies-restarted", rollingRestart},
	{"host-frozen", func(t target) injection {
		return injection{
			what: "all processes of " + t.host.Name + " are frozen", mayReplace: t.replaceableAfter(hungAfter),
			begin: func(context.Context) error { return errors.Join(t.host.FreezeServer(), t.host.FreezeMember()) },
			end:   func(context.Context) error { return errors.Join(t.host.ThawServer(), t.host.ThawMember()) },
		}
	}},
	{"host-cut", func(t target) injection {
		return injection{
			what: t.host.Name + " is cut off", part: "network", mayReplace: t.replaceableAfter(cutAfter),
			begin: func(context.Context) error { return t.host.Net.Cut() },
			end:   func(context.Context) error { return t.host.Net.Heal() },
		}
	}},
	{"pair-cut", func(t target) injection {
		return injection{
			what: t.host.Name + " and " + t.other.Name + " are cut from each other", part: "network", peer: t.other,
			begin: func(context.Context) error { return t.host.Net.CutFrom(t.other.Net, netlab.Both) },
			end:   func(context.Context) error { return t.host.Net.Heal() },
		}
	}},
	{"one-way", func(t target) injection {
		return injection{
			what: "what " + t.host.Name + " sends to " + t.other.Name + " is lost", part: "network", peer: t.other,
			begin: func(context.Context) error { return t.host.Net.CutFrom(t.other.Net, netlab.Out) },
			end:   func(context.Context) error { return t.host.Net.Heal() },
		}
	}},
	{"slow-link", func(t target) injection {
		return injection{
			what: t.host.Name + " has a slow link", part: "network",
			begin: func(context.Context) error { return t.host.Net.Throttle(slowLink) },
			end:   func(context.Context) error { return t.host.Net.Throttle(0) },
		}
	}},
	{"address-claimed", func(t target) injection {
		return injection{
			what: "a foreign host claims the address", part: "address",
			begin: func(context.Context) error { return t.ClaimAddress() },
			end:   func(context.Context) error { return t.YieldAddress() },
		}
	}},
	{"power-cut", func(t target) injection {
		return injection{
			what: "no host has power", damages: t.Hosts,
			begin: func(context.Context) error { return t.CutPower() },
			end: func(context.Context) error {
				var errs []error
				for _, i := range t.random.Perm(len(t.Hosts)) {
					errs = append(errs, restart(t.Hosts[i]))
				}
				return errors.Join(errs...)
			},
		}
	}},
	{"disk-full", func(t target) injection {
		return injection{
			what: "the disk of " + t.host.Name + " is full", part: "disk of " + t.host.Name, mayReplace: t.host.Name,
			begin: func(ctx context.Context) error {
				if err := t.host.Disks.Data.Fill(); err != nil {
					return err
				}
				asking, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				// makes the primary need space for a new segment; fails on a standby
				_ = t.host.Exec(asking, "SELECT pg_switch_wal()")
				return nil
			},
			end: func(context.Context) error { return t.host.Disks.Data.Free() },
		}
	}},
	{"disk-stalled", func(t target) injection {
		var thaw func() error
		return injection{
			what: "the disk of " + t.host.Name + " is stalled", part: "disk of " + t.host.Name, mayReplace: t.replaceableAfter(stallAfter),
			begin: func(context.Context) (err error) {
				thaw, err = t.host.Disks.Data.Stall(t.lasts)
				return err
			},
			end: func(context.Context) error { return thaw() },
		}
	}},
	{"overload", func(t target) injection {
		return injection{
			what: "the server of " + t.host.Name + " has too much to do", part: "load",
			begin: func(ctx context.Context) error {
				for range busyPerCPU * runtime.NumCPU() {
					t.wait.Go(func() {
						_, _ = t.host.Query(ctx, fmt.Sprintf("SET statement_timeout = %d; DO 'BEGIN LOOP END LOOP; END'", min(t.lasts, longestLoad).Milliseconds()))
					})
				}
				return nil
			},
		}
	}},
	{"promote", func(t target) injection {
		args := []string{"promote", t.host.Name}
		if t.outsiders.partner != nil { // Routine work may have created a logical slot.
			args = append(args, "--lose-slots")
		}
		return t.operatorCommand("an operator promotes "+t.host.Name, args...)
	}},
	{"recover", func(t target) injection {
		return t.operatorCommand("an operator rebuilds "+t.host.Name, "recover", t.host.Name).damaging(t.host)
	}},
	{promotedByHand, promoteByHand},
	{ClockSteps, func(t target) injection {
		step := clockSteps[t.random.IntN(len(clockSteps))]
		return injection{
			what: fmt.Sprintf("the clock of %s is wrong by %d s", t.host.Name, step), part: "clock",
			begin: func(context.Context) error { return t.host.StepClock(step) },
			end:   func(context.Context) error { return t.host.StepClock(0) },
		}
	}},
}

const promotedByHand = "promoted-by-hand"

// ClockSteps is the name of the fault that changes a member's clock. It requires a binary from
// installation.BuildSteppable.
const ClockSteps = "clock-steps"

// clockSteps are the possible clock offsets, in seconds.
var clockSteps = []int{-86400, -60, -1, 1, 60, 86400}

// longestLoad limits the duration of the overload fault, because the load also slows down everything else on
// the test machine.
const longestLoad = 10 * time.Second

// operatorCommand returns an injection that runs a pgproxy command. An error from the command is only logged,
// because pgproxy may refuse it while another fault is active.
func (t target) operatorCommand(what string, args ...string) injection {
	done := make(chan struct{})
	return injection{
		what: what, part: "operator",
		begin: func(ctx context.Context) error {
			t.wait.Go(func() {
				defer close(done)
				ctx, cancel := context.WithTimeout(ctx, waitTimeout)
				defer cancel()
				out, err := t.other.PCP(ctx, args...)
				t.Log("  %s: done %t", strings.Join(args, " "), err == nil)
				if err != nil {
					t.Log("%s", strings.TrimSpace(out))
				}
			})
			return nil
		},
		operate: func(context.Context) error { <-done; return nil },
	}
}

// rollingRestart restarts the members one after another, as an operator does for an upgrade. If
// Cluster.Install has installed a new binary, the members start with it.
func rollingRestart(t target) injection {
	ended := make(chan error, 1)
	return injection{
		what: "the pgproxies are restarted one after the other", part: "pgproxy of ",
		begin: func(ctx context.Context) error {
			t.wait.Go(func() {
				var err error
				for _, h := range t.Hosts {
					// The member may have exited already. A leader does so when its disk is full.
					if len(h.MemberProcesses()) > 0 {
						err = errors.Join(err, h.StopMember(ctx))
					}
					err = errors.Join(err, restart(h))
				}
				ended <- err
			})
			return nil
		},
		operate: func(context.Context) error { return <-ended },
	}
}

// promoteByHand promotes a standby with pg_promote, bypassing pgproxy. pgproxy must not use that server, and
// the test later rebuilds it as an operator would. This fault is never combined with a server or disk fault:
// if the real primary crashed and came back, only an operator could decide which of the two primaries to
// keep.
func promoteByHand(t target) injection {
	standby := t.host
	if standby == t.Primary {
		standby = t.other
	}
	return injection{
		what: standby.Name + " is promoted by hand", part: "server of ", needs: "disk of ", damages: []*rig.Host{standby},
		begin: func(ctx context.Context) error {
			asking, cancel := context.WithTimeout(ctx, 10*time.Second)
			defer cancel()
			_, err := standby.Query(asking, "SELECT pg_promote()")
			t.Log("  promoted by hand: %t", err == nil)
			return nil
		},
		end: func(context.Context) error { return nil }, // both servers accept writes for the duration of the fault
		operate: func(ctx context.Context) error {
			return await.Poll(ctx, standby.Name+" is a standby again", func(ctx context.Context) error {
				recovers, err := standby.Query(ctx, "SELECT pg_is_in_recovery()")
				if err != nil || recovers == "t" {
					return err
				}
				nodes, err := t.Nodes(ctx)
				if err == nil && slices.ContainsFunc(nodes, func(n clusterstatus.Node) bool {
					return n.Role == "primary" && n.Status == "up" && strings.HasPrefix(n.Address, standby.IP+":")
				}) {
					return nil // a failover has made this server the real primary
				}
				_, err = t.other.PCP(ctx, "recover", standby.Name)
				return errors.Join(errors.New("it is a primary"), err)
			}, await.Limit(waitTimeout))
		},
	}
}
