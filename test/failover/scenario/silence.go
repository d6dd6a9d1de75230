package scenario

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
)

const (
	diskWait = 10 * time.Second // default of failover.disk_wait
	// giveUpMargin is the time after failover.tolerance at which a member gives up.
	giveUpMargin = 2 * time.Second
)

// silence is one event that makes hosts silent for a while.
type silence struct {
	event string
	hosts []*rig.Host
	way   netlab.Way // direction of site.OneWayLoss
	lasts time.Duration

	crash      func() error // may be nil
	crashAfter time.Duration
}

// run injects the event, and returns when it has ended.
func (s silence) run(ctx context.Context, r *Run) error {
	began := time.Now()
	var hosts errgroup.Group
	if s.event == site.OneWayLoss { // the hosts share one set of rules on the switch
		hosts.Go(func() error { return s.loseOneWay(ctx, r.Hosts, began.Add(s.lasts)) })
	} else {
		for _, h := range s.hosts {
			hosts.Go(func() error { return s.silenceHost(ctx, h, began.Add(s.lasts)) })
		}
	}
	if s.crash != nil {
		sleep.For(ctx, s.crashAfter)
		hosts.Go(s.crash)
	}
	return unlessOff(hosts.Wait()) // a fence device may have acted
}

func (s silence) silenceHost(ctx context.Context, h *rig.Host, until time.Time) (err error) {
	wait := func() error { sleep.For(ctx, time.Until(until)); return nil }
	eachCable := func(do func(netlab.Cable) error) (err error) {
		for _, cable := range h.Cables {
			err = errors.Join(err, do(cable))
		}
		return err
	}
	switch s.event {
	case site.Blackout:
		return errors.Join(eachCable(netlab.Cable.Mute), wait(), eachCable(netlab.Cable.Unmute))
	case site.CarrierLost:
		return errors.Join(eachCable(netlab.Cable.Pull), wait(), eachCable(netlab.Cable.Plug))
	case site.Pause:
		return errors.Join(eachCable(netlab.Cable.Mute), h.Freeze(), wait(), eachCable(netlab.Cable.Unmute), h.Thaw())
	default:
		thaw, err := h.Disks.Data.Stall(s.lasts)
		if err != nil {
			return err
		}
		return errors.Join(wait(), thaw())
	}
}

// loseOneWay drops one direction between each silent host and each other host, on the clients' network.
func (s silence) loseOneWay(ctx context.Context, others []*rig.Host, until time.Time) error {
	err := each(s.hosts, func(h *rig.Host) error {
		others = except(others, h)
		return each(others, func(other *rig.Host) error { return h.Net.CutFrom(other.Net, s.way) })
	})
	sleep.For(ctx, time.Until(until))
	return errors.Join(err, each(s.hosts, func(h *rig.Host) error { return h.Net.Heal() }))
}

// Tolerances returns the scenarios that measure what failover.tolerance costs and saves, with the default timers. The
// scenario cut-host of All has the default tolerance.
func Tolerances() (all []Scenario) {
	for _, tolerance := range []time.Duration{0, 10 * time.Second} {
		s := All()[slices.IndexFunc(All(), func(s Scenario) bool { return s.Name == "cut-host" })]
		s.Name, s.What = fmt.Sprint(s.Name, "-", tolerance), fmt.Sprintf("%s, with `failover.tolerance: %v`", s.What, tolerance)
		s.Bar, s.Rig = tolerance+lostHostCosts, func(o *rig.Options) { o.Tolerance = tolerance.String() }
		all = append(all, s)
	}
	return append(all,
		briefSilence(site.Blackout, "The switch forwards nothing for 2 s", func(r *Run) []*rig.Host { return r.Hosts }),
		briefSilence(site.Pause, "The host with the primary, the leader and the virtual IP is paused for 2 s",
			func(r *Run) []*rig.Host { return []*rig.Host{r.Primary} }),
	)
}

// briefSilence returns a scenario whose lost sessions include each of the longSessions that gets an error.
func briefSilence(event, what string, hosts func(*Run) []*rig.Host) Scenario {
	return Scenario{
		Name: event + "-2s", What: what, Arrange: allOnOne, Arranged: (*Run).together, GiveUp: checkTimeout,
		Break: func(ctx context.Context, r *Run) error {
			sessions, err := r.startLongSessions(ctx)
			if err != nil {
				return err
			}
			r.Broken()
			err = silence{event: event, hosts: hosts(r), lasts: 2 * time.Second}.run(ctx, r)
			sleep.For(ctx, site.DefaultTolerance+giveUpMargin)
			for _, failed := range sessions.finish() {
				r.Log("%v", failed)
				r.lostSessions++
			}
			return err
		},
	}
}
