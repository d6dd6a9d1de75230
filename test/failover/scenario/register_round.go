package scenario

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
)

// registers creates the table of registers. A register is a list of words, and each round uses a new one.
const registers = "CREATE TABLE IF NOT EXISTS registers (id text PRIMARY KEY, list text NOT NULL)"

// roundRegister is the register of one round, with the sessions of its clients.
type roundRegister struct {
	name     string
	sessions []*registerSession
	appended notify.Notifier // notified when an append has been acknowledged

	directAppends atomic.Int64 // number of acknowledged appends that bypassed pgproxy
	standbyReads  atomic.Int64 // number of reads to which rule 26 applies, and that a standby is known to have answered
}

// useRegister creates a new register. It starts one client of it for each entry of everywhere, a freshReader on each host
// with a server, and a client that appends directly on the primary.
func (c *Chaos) useRegister(ctx, writing context.Context, r *Run, number int) (*roundRegister, error) {
	// the time keeps the name unique if the round is repeated
	g := &roundRegister{name: fmt.Sprintf("round %d, %s", number, time.Now().Format(stamp))}
	ctx, cancel := context.WithTimeout(ctx, waitTimeout) // a commit may wait for a standby forever
	defer cancel()
	conn, err := pgx.ConnectConfig(ctx, r.ClientConfig(r.VIP, rig.ProxyPort, waitTimeout))
	if err != nil {
		return nil, fmt.Errorf("make a register: %w", err)
	}
	defer ledger.HangUp(conn)
	for _, sql := range []string{registers, "INSERT INTO registers VALUES ('" + g.name + "', '')"} {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return nil, fmt.Errorf("make a register: %w", err)
		}
	}
	start := func(s *registerSession, run func(context.Context)) {
		s.register, g.sessions = g, append(g.sessions, s)
		r.wait.Go(func() { run(writing) })
	}
	everywhere := r.everywhere()
	for _, host := range slices.Sorted(maps.Keys(everywhere)) {
		seed := c.random.Uint64()
		session := registerSession{name: cmp.Or(host, "vip"), connect: connectWith(everywhere[host]), path: c.pathThrough(r, host)}
		client := &registerClient{session, rand.New(rand.NewPCG(seed, 0)), c.plan != nil && c.plan.Site[site.Reads] == "prepared-reads"}
		start(&client.registerSession, client.run)
		if host != "" { // From another host, a fault could leave its transaction open after the round.
			session.name += "-reader"
			reader := &freshReader{session, rand.New(rand.NewPCG(seed, 1))}
			start(&reader.registerSession, reader.run)
		}
	}
	direct := &registerClient{registerSession: registerSession{name: "direct", connect: r.connectToPrimary, path: pathDirect}}
	start(&direct.registerSession, direct.run)
	return g, nil
}

// pathThrough returns the path of a client that uses the member on a host, or any member if host is empty.
func (c *Chaos) pathThrough(r *Run, host string) clientPath {
	for _, h := range r.Servers() {
		if (host == "" || host == h.Name) && slices.ContainsFunc(h.MemberProcesses(), func(pid int) bool { return slices.Contains(c.oldMembers, pid) }) {
			return pathOldMember
		}
	}
	return pathMember
}

// connectToPrimary connects directly to the server that acknowledges the next row through pgproxy. Another server that accepts
// writes, such as a standby that was promoted by hand, is not the primary that pgproxy follows.
func (r *Run) connectToPrimary(ctx context.Context) (*pgx.Conn, error) {
	if err := r.Writer.AwaitAcked(ctx, time.Now(), 1); err != nil {
		return nil, err
	}
	row := r.lastAcked()
	for _, h := range r.Servers() {
		if h.IP == row.Address() {
			return pgx.Connect(ctx, h.AppConninfo())
		}
	}
	return nil, fmt.Errorf("no host has the server %s", row.Server)
}

// awaitStart waits until rule 26 has something to check: a direct append, and a later read on a standby. No read is needed
// while all members run the previous release.
func (g *roundRegister) awaitStart(ctx context.Context) error {
	err := await.Poll(ctx, "the primary has acknowledged a direct append", func(context.Context) error {
		return await.Equal(g.directAppends.Load() > 0, true)
	}, await.Limit(waitTimeout))
	if err != nil || !slices.ContainsFunc(g.sessions, func(s *registerSession) bool { return s.path == pathMember }) {
		return err
	}
	before := g.standbyReads.Load()
	return await.Poll(ctx, "a standby has answered a read", func(context.Context) error {
		return await.Equal(g.standbyReads.Load() > before, true)
	}, await.Limit(waitTimeout))
}

// checkRegister checks rules 5 to 7 and 26. The register's clients must have stopped, and the cluster must be healthy.
func (c *Chaos) checkRegister(ctx context.Context, r *Run, g *roundRegister, newTimeline bool, mended time.Time) error {
	primaries := r.Primaries(ctx)
	if len(primaries) != 1 {
		return fmt.Errorf("rule 2: the primaries are %s", names(primaries))
	}
	final, err := primaries[0].QueryApp(ctx, "SELECT list FROM registers WHERE id = '"+g.name+"'")
	if err != nil {
		return err
	}
	var history []op
	for _, s := range g.sessions {
		history = append(history, s.history...)
	}
	if newTimeline {
		history = withoutLostDirect(history, final)
	}
	c.Log("  %d direct appends, %d reads on standbys", g.directAppends.Load(), g.standbyReads.Load())
	errs := []error{answered(history, mended), missesNoCommit(history, final)}
	if !c.mayLoseRows(r) || !newTimeline {
		errs = append(errs, linearizable(history), readsOwnWrites(history))
	}
	return errors.Join(errs...)
}
