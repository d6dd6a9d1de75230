package scenario

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
)

// lostHostCosts is the longest time beyond failover.tolerance for which a lost host should interrupt writes.
const lostHostCosts = 3 * time.Second

// All returns the scenarios for the default settings, in the recommended order. None may lose an acknowledged row.
func All() []Scenario {
	all := []Scenario{
		{
			Name: "kill-primary", What: "The primary's postmaster is killed",
			Break: killPrimary, Bar: time.Second,
		},
		{
			Name: "kill-leader", What: "The pgproxy that is the leader and holds the virtual IP is killed",
			Arrange: placeVIPOnLeader, Arranged: (*Run).leaderAndHolder, Break: killLeader, Mend: restartMembers, Bar: 1500 * time.Millisecond,
		},
		{
			Name: "freeze-leader", Rare: true, What: "The pgproxy that is the leader and holds the virtual IP is frozen (SIGSTOP)",
			Arrange: placeVIPOnLeader, Arranged: (*Run).leaderAndHolder, Break: freezeLeader, Mend: thawLeader, Bar: site.DefaultTolerance + lostHostCosts + statementTimeout,
			// The frozen member's kernel still acknowledges the client's packets, so only the client's own
			// timeout makes it reconnect.
			GiveUp: 2 * time.Second,
		},
		{
			Name: "cut-host", What: "The host with the primary, the leader and the virtual IP loses its network",
			Arrange: allOnOne, Arranged: (*Run).together, Break: cutHost, Mend: healHost, Bar: site.DefaultTolerance + lostHostCosts,
		},
		{
			Name: "freeze-primary", Rare: true, What: "All PostgreSQL processes of the primary are frozen (SIGSTOP)",
			Arrange: graceOver, Break: freezePrimary, Mend: oneFailover, Bar: 4 * time.Second,
		},
		{
			Name: "overload", Rare: true, What: "The primary is overloaded with four busy sessions per CPU",
			Break: overload, GiveUp: waitTimeout,
		},
		{
			Name: "freeze-postmaster", Rare: true, What: "Only the primary's postmaster is frozen (SIGSTOP)",
			Break: freezePostmaster,
		},
		{
			Name: "kill-standby", What: "A standby's postmaster is killed",
			Break: killStandby, Seamless: true,
		},
		{
			Name: "change-leader", What: "The leader is killed while another pgproxy holds the virtual IP",
			Arrange: placeVIPOnFollower, Arranged: (*Run).holderFollows, Break: changeLeader, Mend: restartMembers, Seamless: true,
		},
		{
			Name: "promote", What: "An operator performs a switchover with `pgproxy promote`",
			Break: switchover, Seamless: true, Bar: 2 * time.Second,
		},
		{
			Name: "kill-twice", Rare: true, What: "The primary is killed, and the new primary is killed just after the failover",
			Break: killTwice, Servers: 3,
		},
		{
			Name: "stop-cleanly", What: "An operator restarts the primary with `pg_ctl`",
			Break: restartCleanly,
		},
		{
			Name: "cut-pair", Rare: true, What: "The link fails between the primary's host and the host with the leader and the virtual IP",
			Arrange: holderApart, Arranged: (*Run).primaryAlone, Break: cutPair, Mend: healPair, Bar: site.DefaultTolerance + lostHostCosts,
		},
		{
			Name: "cut-power", What: "All hosts lose power, and the primary's host restarts last",
			Arrange: allOnOne, Break: cutPower,
		},
		{
			Name: "pause-leader", Rare: true, What: "The leader is frozen for at least 5 s under load, and a new leader performs a switchover",
			Arrange: leaderApart, Arranged: (*Run).leaderAlone, Break: pauseLeader, Servers: 3,
		},
		{
			Name: "pause-host", Rare: true, What: "The host with the leader and the primary is frozen under load until the failover",
			Arrange: allOnOne, Arranged: (*Run).together, Break: pauseHost,
		},
		{
			Name: "recover-deleted", What: "A standby's data directory is deleted and rebuilt with `pgproxy recover`",
			Break: recoverDeleted, Seamless: true,
		},
		{
			Name: "recover-tablespace", Rare: true, What: "A standby's data directory and tablespace are deleted and rebuilt with `pgproxy recover`",
			Rig: func(o *rig.Options) { o.Space, o.Outside = true, true }, Break: recoverTablespace, Seamless: true,
		},
		{
			Name: "recover-interrupted", Rare: true, What: "A standby's pgproxy is killed in the middle of rebuilding that standby",
			Break: recoverInterrupted, Mend: restartMembers,
		},
		{
			Name: "forgetful-member", Rare: true, What: "The primary is killed after a member has lost its `data_dir` and rejoined",
			Break: forgetfulMember, Mend: restartMembers,
		},
		{
			Name: "fence", Rare: true, What: "The primary's host loses its network for long enough that the primary is fenced",
			Arrange: allOnOne, Break: fence, Mend: healHost,
		},
	}
	for i := range all {
		all[i].Lossless = true
	}
	return all
}

// Find returns the scenario with the given name.
func Find(all []Scenario, name string) (Scenario, error) {
	var names []string
	for _, s := range all {
		if s.Name == name {
			return s, nil
		}
		names = append(names, s.Name)
	}
	return Scenario{}, fmt.Errorf("no scenario %q; there are %s", name, strings.Join(names, ", "))
}

func killPrimary(ctx context.Context, r *Run) error {
	if err := r.Primary.KillServer(); err != nil {
		return err
	}
	return r.failedOver(ctx)
}

// failedOver waits until the writer can write again and another server is the primary.
func (r *Run) failedOver(ctx context.Context) error {
	if err := r.awaitFirstWrite(ctx); err != nil {
		return err
	}
	return await.Poll(ctx, "another server is the primary", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		for _, h := range r.Primaries(ctx) {
			if h != r.Primary {
				return nil
			}
		}
		return errors.New("none is")
	}, await.Limit(waitTimeout))
}

func freezePrimary(ctx context.Context, r *Run) error {
	if err := r.Primary.FreezeServer(); err != nil {
		return err
	}
	return r.failedOver(ctx) // the agent kills the frozen processes, so no thaw is needed
}

func freezePostmaster(ctx context.Context, r *Run) error {
	if err := r.Primary.FreezePostmaster(); err != nil {
		return err
	}
	// The writer's existing session keeps working until the probes have failed.
	return await.Poll(ctx, "another server is the primary", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		for _, h := range r.Primaries(ctx) {
			if h != r.Primary {
				r.mark("another is the primary")
				return nil
			}
		}
		return errors.New("none is")
	}, await.Limit(waitTimeout))
}

func killLeader(ctx context.Context, r *Run) error {
	if err := r.Leader.KillMember(); err != nil {
		return err
	}
	return r.awaitVIPMoved(ctx)
}

func freezeLeader(ctx context.Context, r *Run) error {
	if err := r.Leader.FreezeMember(); err != nil {
		return err
	}
	return r.awaitVIPMoved(ctx)
}

func thawLeader(_ context.Context, r *Run) error { return r.Leader.ThawMember() }

// awaitVIPMoved waits until the writer can write again and the virtual IP has disappeared from the old
// holder's kernel. That must happen even if the old holder's pgproxy is dead or suspended.
func (r *Run) awaitVIPMoved(ctx context.Context) error {
	gone := make(chan error, 1)
	var after time.Duration
	go func() {
		gone <- await.Poll(ctx, "the address is gone from "+r.Holder.Name, func(context.Context) error {
			has, err := r.Holder.Holds()
			if err == nil && has {
				err = late.Wrong(errors.New("its kernel has it"))
			}
			after = time.Since(r.At)
			return err
		}, await.Limit(waitTimeout))
	}()
	err := r.awaitFirstWrite(ctx)
	if err := errors.Join(err, <-gone); err != nil {
		return err
	}
	r.marks = append(r.marks, Mark{"address gone from the old holder", after})
	return nil
}

// restartMembers starts every member that is not running.
func restartMembers(_ context.Context, r *Run) error {
	for _, h := range r.Hosts {
		if err := r.startEnded(h); err != nil {
			return err
		}
	}
	return nil
}

// cutHost cuts the primary's host off from the network while a local client writes through that host's
// pgproxy. If that pgproxy still acknowledges rows after the new primary has begun to, those rows are lost
// and the run fails.
func cutHost(ctx context.Context, r *Run) error {
	if err := r.startLocalWriter().AwaitAcked(ctx, time.Time{}, 1); err != nil {
		return err
	}
	r.Broken()
	if err := r.Primary.Net.Cut(); err != nil {
		return err
	}
	return r.awaitVIPMoved(ctx)
}

// startLocalWriter starts a writer that runs on the primary's host and connects to the pgproxy there.
func (r *Run) startLocalWriter() *ledger.Writer {
	host := r.Primary
	w := NewWriter(r.Writer.Name()+"-island", pace, func() *pgx.ConnConfig {
		cfg := r.ClientConfig(host.IP, rig.ProxyPort, connectTimeout)
		cfg.DialFunc = host.Net.DialContext
		return cfg
	})
	r.start(w)
	return w
}

// healHost inserts a row directly on the isolated old primary, reconnects its host, and checks that no server
// has that row after the cluster has recovered.
func healHost(ctx context.Context, r *Run) error {
	if r.Primary.ServerRuns() {
		// The insert fails if the server has already been fenced.
		const own = `SET synchronous_commit = local; INSERT INTO rows (writer, id) SELECT 'nobody''s', 1 WHERE NOT pg_is_in_recovery()`
		asking, cancel := context.WithTimeout(ctx, 5*time.Second)
		_, err := r.Primary.QueryApp(asking, own)
		cancel()
		r.Log("a row that only %s has: %v", r.Primary.Name, err)
	}
	if err := r.Primary.Net.Heal(); err != nil {
		return err
	}
	if err := r.settle(ctx); err != nil {
		return err
	}
	for _, h := range r.Servers() {
		if n, err := h.QueryApp(ctx, `SELECT count(*) FROM rows WHERE writer = 'nobody''s'`); err != nil || n != "0" {
			return fmt.Errorf("%s rows on %s that only the cut-off primary had (%w)", n, h.Name, err)
		}
	}
	return nil
}

// fence cuts off the primary's host, waits for the failover, and then waits until the agent has restarted the
// old primary as a standby.
func fence(ctx context.Context, r *Run) error {
	if err := r.Primary.Net.Cut(); err != nil {
		return err
	}
	if err := r.failedOver(ctx); err != nil {
		return err
	}
	err := await.Poll(ctx, r.Primary.Name+" is fenced", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		value, err := r.Primary.Query(ctx, "SELECT pg_is_in_recovery()")
		if err == nil && value != "t" {
			err = late.Wrong(errors.New("it is a primary"))
		}
		return err
	}, await.Limit(waitTimeout))
	r.mark("fenced")
	return err
}

func killStandby(ctx context.Context, r *Run) error {
	standby := r.standby()
	if err := standby.KillServer(); err != nil {
		return err
	}
	if err := r.awaitFirstWrite(ctx); err != nil {
		return err
	}
	// The agent restarts the standby.
	return await.Poll(ctx, standby.Name+" runs again", func(context.Context) error {
		if !standby.ServerRuns() {
			return errors.New("it does not")
		}
		return nil
	}, await.Limit(waitTimeout))
}

// standby returns the last host in the list of servers that is not r.Primary.
func (r *Run) standby() *rig.Host {
	var last *rig.Host
	for _, h := range r.Servers() {
		if h != r.Primary {
			last = h
		}
	}
	return last
}

func changeLeader(ctx context.Context, r *Run) error {
	if err := r.Leader.KillMember(); err != nil {
		return err
	}
	err := await.Poll(ctx, "another member leads", func(ctx context.Context) error {
		if h := r.Cluster.Leader(ctx); h == nil || h == r.Leader {
			return errors.New("none does")
		}
		return nil
	}, await.Limit(waitTimeout))
	r.mark("another leads")
	if err != nil {
		return err
	}
	return r.awaitAcked(ctx, time.Now(), 40) // two seconds of writes under the new leader
}

func switchover(ctx context.Context, r *Run) error {
	return r.promote(ctx, r.standby(), r.Holder)
}

// promote runs the command "promote" on the member at, and checks that the server on to is then the only
// primary.
func (r *Run) promote(ctx context.Context, to, at *rig.Host) error {
	if err := late.Within(ctx, waitTimeout, func(ctx context.Context) error {
		_, err := at.PCP(ctx, "promote", to.Name)
		return err
	}); err != nil {
		return err
	}
	r.mark("promoted")
	if p := r.Primaries(ctx); len(p) != 1 || p[0] != to {
		return fmt.Errorf("after promote %s the primaries are: %s", to.Name, names(p))
	}
	return nil
}

func killTwice(ctx context.Context, r *Run) error {
	if err := killPrimary(ctx, r); err != nil {
		return err
	}
	var next *rig.Host
	for _, h := range r.Primaries(ctx) {
		if h != r.Primary {
			next = h
		}
	}
	if next == nil {
		return errors.New("no new primary")
	}
	// Wait for a standby to stream from the second primary. Otherwise the rows that it acknowledges would be
	// lost when it is killed.
	if err := await.Poll(ctx, "another server streams from "+next.Name, func(ctx context.Context) error {
		n, err := next.Query(ctx, "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'")
		if err == nil && n == "0" {
			err = errors.New("none does")
		}
		return err
	}, await.Limit(waitTimeout)); err != nil {
		return err
	}
	r.lost, r.Primary = r.Primary, next
	r.Broken()
	return killPrimary(ctx, r)
}

func restartCleanly(ctx context.Context, r *Run) error {
	if err := r.Primary.StopServer(ctx, "fast"); err != nil {
		return err
	}
	// The start can fail if the agent has started the server first. It only matters that writes resume.
	if err := r.Primary.StartServer(ctx); err != nil {
		r.Log("start by the operator: %v", err)
	}
	if err := r.awaitFirstWrite(ctx); err != nil {
		return err
	}
	return r.expectFailovers(ctx, 0)
}

// load starts four fast writers that connect to the leader's pgproxy.
func (r *Run) load(ctx context.Context) error {
	for i := range 4 {
		w := NewWriter(fmt.Sprintf("%s-load%d", r.Writer.Name(), i), 2*time.Millisecond, func() *pgx.ConnConfig {
			return r.ClientConfig(r.Leader.IP, rig.ProxyPort, connectTimeout)
		})
		r.start(w)
		if err := w.AwaitAcked(ctx, time.Time{}, 50); err != nil {
			return err
		}
	}
	return nil
}

// pause is how long pauseLeader and pauseHost keep processes suspended.
const pause = 5 * time.Second

// pauseLeader suspends the leader, performs a switchover in the meantime, and resumes the leader. The old
// leader must not forward anything based on its outdated view of the primary.
func pauseLeader(ctx context.Context, r *Run) error {
	if err := r.load(ctx); err != nil {
		return err
	}
	r.Broken()
	if err := r.Leader.FreezeMember(); err != nil {
		return err
	}
	thaw := time.NewTimer(pause)
	defer thaw.Stop()
	err := await.Poll(ctx, "another member leads", func(ctx context.Context) error {
		for _, h := range r.Hosts {
			if value, err := r.metricUnlessFrozen(ctx, h); err == nil && value == 1 {
				r.mark("another leads")
				return nil
			}
		}
		return errors.New("none does")
	}, await.Limit(waitTimeout))
	if err == nil {
		var to *rig.Host
		for _, h := range r.Servers() {
			if h != r.Primary && h != r.Leader {
				to = h
			}
		}
		err = r.promote(ctx, to, to)
	}
	select {
	case <-ctx.Done():
	case <-thaw.C:
	}
	return errors.Join(err, r.Leader.ThawMember(), r.awaitAcked(ctx, time.Now(), 40))
}

// pauseHost suspends the leader and the primary, which share a host, and resumes both after the failover. The
// old leader must not forward the responses that the old primary then sends.
func pauseHost(ctx context.Context, r *Run) error {
	if err := r.load(ctx); err != nil {
		return err
	}
	r.Broken()
	thaw := time.NewTimer(pause)
	defer thaw.Stop()
	if err := errors.Join(r.Leader.FreezeMember(), r.Primary.FreezeServer()); err != nil {
		return err
	}
	err := r.failedOver(ctx)
	select {
	case <-ctx.Done():
	case <-thaw.C:
	}
	return errors.Join(err, r.Primary.ThawServer(), r.Leader.ThawMember(), r.awaitAcked(ctx, time.Now(), 40))
}

// metricUnlessFrozen returns the member's metric pgproxy_watchdog_leader. For the suspended leader it returns
// 0 without a request.
func (r *Run) metricUnlessFrozen(ctx context.Context, h *rig.Host) (float64, error) {
	if h == r.Leader {
		return 0, nil
	}
	return h.Metric(ctx, "pgproxy_watchdog_leader")
}

// other returns a host that has a server and differs from the given host.
func (r *Run) other(than *rig.Host) *rig.Host {
	for _, h := range r.Servers() {
		if h != than {
			return h
		}
	}
	return nil
}

func recoverDeleted(ctx context.Context, r *Run) error {
	standby := r.standby()
	if err := standby.DeleteData(); err != nil {
		return err
	}
	err := late.Within(ctx, waitTimeout, func(ctx context.Context) error {
		out, err := r.Holder.PCP(ctx, "recover", standby.Name)
		r.Log("recover: %s", strings.TrimSpace(out))
		return err
	})
	r.mark("recovered")
	return err
}

// recoverTablespace is recoverDeleted for a cluster that has a tablespace and keeps its PostgreSQL
// configuration outside the data directory, as Debian does. It also checks that the rebuild restores the
// tablespace in the standby's own location.
func recoverTablespace(ctx context.Context, r *Run) error {
	if err := recoverDeleted(ctx, r); err != nil {
		return err
	}
	standby := r.standby()
	return await.Poll(ctx, standby.Name+" has its table in the tablespace", func(ctx context.Context) error {
		n, err := standby.QueryApp(ctx, "SELECT count(*) || ' ' || bool_and(pg_tablespace_location(oid) LIKE '%/"+standby.Name+"/%') FROM spaced, pg_tablespace WHERE spcname = 'space'")
		if err == nil && n != "1000 true" {
			err = late.Wrong(fmt.Errorf("%s rows, in its own place", n))
		}
		return err
	}, await.Limit(waitTimeout))
}

// recoverInterrupted starts a rebuild of a standby, kills that standby's pgproxy as soon as the new data
// directory appears, and starts the pgproxy again.
func recoverInterrupted(ctx context.Context, r *Run) error {
	// About 100 MB of data makes the rebuild slow enough to interrupt.
	const bulk = `CREATE TABLE IF NOT EXISTS bulk AS SELECT i, repeat('x', 1000) AS pad FROM generate_series(1, 100000) i`
	if _, err := r.Primary.QueryApp(ctx, bulk); err != nil {
		return err
	}
	standby := r.standby()
	if err := r.settle(ctx); err != nil {
		return err
	}
	r.Broken()
	before, err := standby.BesideData()
	if err != nil {
		return err
	}
	recovering := make(chan error, 1)
	recover := func() {
		asking, cancel := context.WithTimeout(ctx, waitTimeout)
		defer cancel()
		_, err := r.other(standby).PCP(asking, "recover", standby.Name)
		recovering <- err
	}
	go recover()
	if err := await.Poll(ctx, "a new data directory is made", func(context.Context) error {
		now, err := standby.BesideData()
		if err == nil && len(now) <= len(before) {
			err = fmt.Errorf("there are %v", now)
		}
		select {
		case <-recovering: // the rebuild ended before the new directory was seen, so repeat it
			go recover()
		default:
		}
		return err
	}, await.Limit(waitTimeout)); err != nil {
		return errors.Join(err, <-recovering)
	}
	if err := standby.KillMember(); err != nil {
		return err
	}
	r.mark("interrupted")
	if err := restart(standby); err != nil {
		return err
	}
	r.Log("recover, interrupted: %v", <-recovering)
	return nil
}

// forgetfulMember deletes the data_dir of a member that is not the leader, waits for the member to rejoin,
// and then kills the primary.
func forgetfulMember(ctx context.Context, r *Run) error {
	var member *rig.Host
	for _, h := range r.Hosts {
		if h != r.Leader {
			member = h
		}
	}
	if err := member.KillMember(); err != nil {
		return err
	}
	<-member.MemberEnded()
	if err := member.DeleteMemberData(); err != nil {
		return err
	}
	if err := member.StartMember(); err != nil {
		return err
	}
	if err := r.settle(ctx); err != nil {
		return err
	}
	r.mark("member back")
	primaries := r.Primaries(ctx)
	if len(primaries) != 1 || primaries[0] != r.Primary {
		return fmt.Errorf("the primary was %s, and is %s after a member has forgotten everything", r.Primary.Name, names(primaries))
	}
	r.Broken()
	return killPrimary(ctx, r)
}
