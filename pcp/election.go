package pcp

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// electionPoll is the time between two checks of a command that waits for an election.
const electionPoll = 100 * time.Millisecond

// outlastElection calls try until it returns true, or until a call that began after wait has failed. An
// earlier call may have spent all that time on a lost leader. The error is that of ctx.
func outlastElection(ctx context.Context, wait time.Duration, try func() bool) error {
	for late := time.Now().Add(wait); ctx.Err() == nil; {
		if last := time.Now().After(late); try() || last {
			break
		}
		sleep.For(ctx, electionPoll)
	}
	return ctx.Err()
}

// requireQuorum returns an error if there is no quorum or no leader for longer than an election takes, so that a
// command fails with a known outcome instead of timing out.
func (s *Server) requireQuorum(ctx context.Context) error {
	var w WatchdogStatus
	err := outlastElection(ctx, s.deps.Timers.ElectionWait(), func() bool {
		w = s.deps.Watchdog()
		return w.Quorum && w.Leader != ""
	})
	switch {
	case err != nil:
		return err
	case !w.Quorum:
		return httpErrorf(http.StatusServiceUnavailable, "%s is not connected to a majority of the members; nothing was changed", s.deps.Member)
	case w.Leader == "":
		return httpErrorf(http.StatusServiceUnavailable, "the members have no leader yet; nothing was changed")
	}
	return nil
}

// awaitReports is like reports, for a command that fails without them. If it has to wait for a leader, it also waits
// for the members' first reports to that leader, so that the command does not take a running member for a lost one.
func (d *Deps) awaitReports(ctx context.Context) (reports map[string]cluster.Reported, err error) {
	fetches := 0
	fetch := func() bool {
		fetches++
		reports, err = d.reports(ctx)
		return err == nil
	}
	silent := func(m MemberStatus) bool { return m.State != stateNotMember && reports[m.Name].At.IsZero() }
	canceled := outlastElection(ctx, d.Timers.ElectionWait(), fetch)
	if err == nil && fetches > 1 {
		canceled = outlastElection(ctx, d.Timers.CatchUpWait(), func() bool { return fetch() && !slices.ContainsFunc(d.Watchdog().Members, silent) })
	}
	return reports, cmp.Or(canceled, err)
}

// awaitAgents returns an error unless each of the backends has an agent that reports to the leader within
// Timers.ElectionWait.
func (s *Server) awaitAgents(ctx context.Context, backends ...*cluster.Backend) (err error) {
	for _, b := range backends {
		if b.Agent == "" {
			return conflict("%s has no agent", b.Name)
		}
	}
	canceled := outlastElection(ctx, s.deps.Timers.ElectionWait(), func() bool {
		var reports map[string]cluster.Reported
		if reports, err = s.deps.reports(ctx); err != nil {
			return false
		}
		if i := slices.IndexFunc(backends, func(b *cluster.Backend) bool { return agentReport(reports, b.Agent, b.Name) == nil }); i >= 0 {
			err = conflict("the agent of %s (member %s) does not report to the leader", backends[i].Name, backends[i].Agent)
			if why := whyBlocked(reports, backends[i].Agent); why != "" {
				err = conflict("%v, because %s; see pgproxy status", err, why)
			}
		}
		return err == nil
	})
	return cmp.Or(canceled, err)
}
