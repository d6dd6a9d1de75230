package failover

import (
	"context"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

const (
	// shortStartWait is failover.start_wait. Without sites, a site that boots alone would accept writes after that time.
	shortStartWait = 3 * time.Second
	bootedAlone    = 5 * shortStartWait
	// electionTime is the target of the scenario kill-leader, plus some round trips between the sites.
	electionTime = 2 * time.Second
)

// TestSitesTwo has its witness at the primary's site, so the loss of that site needs a takeover.
func TestSitesTwo(t *testing.T) {
	pgtest.Long(t)
	s := startSpread(t, rig.Options{
		Sites:    []rig.SitePlan{{Name: "east", Hosts: []string{"h1", "h2", "w1"}}, {Name: "west", Hosts: []string{"h3", "h4", "w2"}}},
		Sections: fmt.Sprintf("failover: {synchronous: on, synchronous_site: other, start_wait: %v}\n", shortStartWait),

		Tolerance: "0s", // for siteFailoverTime
	})
	// The steps depend on each other: the primary and the majority move to west, and the primary then returns to east.
	s.step("east is lost", func() { s.testDisaster(disaster{lost: s.east}) })
	s.step("the witness moves", s.testWitnessMove)
	s.step("west is lost except for its witness", func() {
		s.testDisaster(disaster{lost: s.west, stallSynchronous: true, witnessSurvives: true})
	})
	s.step("the primary moves", func() {
		w := s.writeOutside()
		s.order(s.h1, "promote", "h3")
		s.healthy()
		finish(w)
	})
	s.step("west is lost after its link", s.testLossOfCommits)
}

// disaster describes the loss of the site that has the primary and the witness.
type disaster struct {
	lost             *rig.Site
	stallSynchronous bool // the synchronous one of the two survivors stalls, instead of the other one
	witnessSurvives  bool // the witness keeps running behind the broken link
}

// testDisaster stalls one survivor, switches the primary's site off, and takes over on each survivor in turn. The
// lost site then boots behind its broken link.
func (s *spread) testDisaster(d disaster) {
	primary, ctx := s.healthy(), s.t.Context()
	w, inside := s.writeOutside(), s.writeInside(d.lost)
	ahead := s.synchronous(ctx, primary)
	behind := neighbor(ahead)
	if d.stallSynchronous {
		ahead, behind = behind, ahead
	}
	s.must(behind.StopProcesses(ctx, regexp.MustCompile("walreceiver")))
	stalled := time.Now()
	s.until(ahead.Name+" has confirmed rows that "+behind.Name+" lacks", func(ctx context.Context) error {
		return errors.Join(w.AwaitAcked(ctx, stalled, 20), await.Equal(s.synchronous(ctx, primary) == ahead, true))
	})
	s.predicts(d.lost, "command")

	if d.witnessSurvives {
		d.lost.Net.Isolate()
		s.must(errors.Join(primary.SwitchOff(), neighbor(primary).SwitchOff()))
	} else {
		s.must(d.lost.SwitchOff())
	}
	lost := time.Now()
	s.says(behind, "status", "HAS NO MAJORITY", "pgproxy takeover")
	s.must(ahead.StopMember(ctx))
	if out, done := s.takeOver(behind, ahead.Name+" has more WAL than "+behind.Name); done {
		s.t.Fatalf("the takeover on %s has succeeded, want a refusal that names %s:\n%s", behind.Name, ahead.Name, out)
	}
	s.must(errors.Join(behind.StopMember(ctx), ahead.StartMember()))
	s.silent(lost, w)
	if out, _ := s.takeOver(ahead, ""); !strings.Contains(out, "has all WAL that is on "+behind.Name) {
		s.t.Errorf("the takeover on %s, whose pgproxy has just started, does not mention the WAL of %s, want it compared", ahead.Name, behind.Name)
	}
	s.must(errors.Join(behind.ThawServer(), behind.StartMember()))
	w.AwaitWrite(time.Now())

	s.must(d.lost.SwitchOn())
	// No state marks the end of this wait, because nothing may happen.
	watching, cancel := context.WithTimeout(ctx, bootedAlone)
	defer cancel()
	_ = inside[0].AwaitAcked(watching, lost, 1)
	s.silent(lost, inside...)
	s.says(primary, "status", ahead.Site.Name, "takeover")

	d.lost.Net.Reconnect()
	if got := s.healthy("site_majority"); got != ahead {
		s.t.Errorf("the primary is %s after the return of %s, want %s", got.Name, d.lost.Name, ahead.Name)
	}
	for _, w := range inside {
		w.AwaitWrite(time.Now())
	}
	finish(append(inside, w)...)
}

// takeOver repeats a takeover on h until it succeeds, or until it is refused with the given text if that is not empty.
func (s *spread) takeOver(h *rig.Host, refusal string) (out string, done bool) {
	s.t.Helper()
	s.until("the takeover on "+h.Name+" is decided", func(ctx context.Context) (err error) {
		out, err = h.PCP(ctx, "takeover", "--yes", "--accept-loss")
		if done = err == nil; refusal != "" && strings.Contains(out, refusal) {
			return nil
		}
		return err
	})
	s.t.Logf("takeover on %s:\n%s", h.Name, out)
	return out, done
}

// testWitnessMove replaces the witness at east, while it is the leader, by one at west.
func (s *spread) testWitnessMove() {
	old, ctx := s.Host("w1"), s.t.Context()
	next, err := s.AddWitness("w2")
	s.must(err)
	s.elect(old)
	s.healthy("site_majority")
	w, began := s.writeOutside(), time.Now()
	s.join(next)
	if s.Leader(ctx) != old {
		s.t.Error("the join has caused an election, want w1 to lead until its removal")
	}
	s.order(old, "watchdog", "remove", old.Name, "--yes")
	s.must(old.SwitchOff())
	s.east.Hosts = slices.DeleteFunc(s.east.Hosts, func(h *rig.Host) bool { return h == old })
	s.healthy()
	s.interrupted(w, began, electionTime)
	finish(w)
}

// elect kills leaders until h leads, because no command chooses the leader.
func (s *spread) elect(h *rig.Host) {
	s.t.Helper()
	var killed *rig.Host
	await.Until(s.t, h.Name+" leads", func(ctx context.Context) error {
		leader := s.Leader(ctx)
		if leader == nil {
			return errors.New("no member leads")
		}
		if killed != nil {
			<-killed.MemberEnded()
			s.must(killed.StartMember())
		}
		if killed = nil; leader == h {
			return nil
		}
		killed = leader
		s.must(leader.KillMember())
		return errors.New(leader.Name + " was the leader")
	}, await.Every(200*time.Millisecond))
}

// testLossOfCommits cuts off east, which must cost nothing. The primary's site is then lost with the commits that only
// it has, and with no others.
func (s *spread) testLossOfCommits() {
	primary, ctx := s.healthy(), s.t.Context()
	s.predicts(s.east, "nothing")
	w := s.writeOutside()
	s.east.Net.Isolate()
	cut := time.Now()
	s.interrupted(w, cut, siteFailoverTime)
	s.predicts(s.west, "commits")
	s.reports(primary, "site_unprotected")
	if got := s.synchronous(ctx, primary); got != neighbor(primary) {
		s.t.Errorf("%s does not confirm commits, want it to replace the standbys at east", neighbor(primary).Name)
	}

	s.must(s.west.SwitchOff())
	s.east.Net.Reconnect()
	s.must(s.h2.StopMember(ctx))
	if _, done := s.takeOver(s.h1, "h2 has more WAL than h1"); !done {
		s.must(errors.Join(s.h1.StopMember(ctx), s.h2.StartMember()))
		s.takeOver(s.h2, "")
	}
	w.AwaitWrite(time.Now())
	a := w.Finish(math.MaxInt)
	if len(a.Lost) == 0 || slices.ContainsFunc(a.Lost, func(r ledger.Row) bool { return r.Done.Before(cut) }) {
		s.t.Errorf("%s\nwant lost rows, but none that was acknowledged before the cut at %s", &a, cut.Format("15:04:05.000"))
	}
}
