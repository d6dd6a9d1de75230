package failover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

const (
	siteFailoverTime = 10 * time.Second // writes must return within this time after the loss of a site, with a tolerance of 0 s
	clientTimeout    = 2 * time.Second  // of a login at one address, and of a statement
	sitePatience     = 90 * time.Second
)

// spread is a cluster with two servers at each of the sites east and west, and a witness. It has the default timers.
type spread struct {
	*pair
	east, west *rig.Site
	writers    int // number of writers so far
}

// startSpread starts h1, and adds the other hosts as pgproxy join does.
func startSpread(t *testing.T, o rig.Options) *spread {
	t.Helper()
	o.Servers, o.Witness, o.OwnHostOnly = 4, true, true
	in := startWithTimers(t.Context(), t, o)
	s := &spread{pair: &pair{Installation: in, t: t, h1: in.Hosts[0], h2: in.Hosts[1]}, east: in.Sites[0], west: in.Sites[1]}
	s.must(s.service().Exec(t.Context(), ledger.Table))
	for _, h := range in.Hosts[1:] {
		s.join(h)
	}
	return s
}

// step runs a subtest on the shared cluster. A subtest that ends early also ends the test, because the next one needs a
// healthy cluster.
func (s *spread) step(name string, run func()) {
	outer, usable := s.t, true
	passed := outer.Run(name, func(t *testing.T) {
		defer func() {
			if t.Failed() || t.Skipped() {
				for _, h := range s.running() {
					out, _ := h.PCP(context.WithoutCancel(t.Context()), "status") // fails if there is a problem
					t.Logf("status on %s:\n%s", h.Name, out)
				}
			}
		}()
		s.t, usable = t, false
		run()
		usable = true
	})
	switch s.t = outer; {
	case usable:
	case passed: // package late has skipped the subtest, and the whole test needs the second try
		late.Fatal(outer, &late.Error{Bound: sitePatience, Err: errors.New(name)})
	default:
		outer.FailNow()
	}
}

func (s *spread) until(what string, check func(context.Context) error) {
	s.t.Helper()
	await.Until(s.t, what, check, await.Limit(sitePatience), await.Every(200*time.Millisecond))
}

func (s *spread) join(h *rig.Host) {
	s.t.Helper()
	s.startNew(h)
	args := []string{"watchdog", "add", h.Name, h.MemberAddress()}
	if !h.HasServer {
		args = append(args, "--witness")
	}
	s.order(s.primary(), args...)
}

// running returns the hosts on which pgproxy runs.
func (s *spread) running() []*rig.Host {
	return slices.DeleteFunc(slices.Clone(s.Hosts), func(h *rig.Host) bool { return len(h.MemberProcesses()) == 0 })
}

// primary waits until exactly one server is a primary, and returns its host.
func (s *spread) primary() (h *rig.Host) {
	s.t.Helper()
	s.until("there is one primary", func(ctx context.Context) error {
		all := s.Primaries(ctx)
		if len(all) == 1 {
			h = all[0]
		}
		return await.Equal(len(all), 1)
	})
	return h
}

// neighbor returns the other host with a server at the site of h.
func neighbor(h *rig.Host) *rig.Host {
	return h.Site.Hosts[slices.IndexFunc(h.Site.Hosts, func(o *rig.Host) bool { return o != h && o.HasServer })]
}

// siteProblems returns the kinds of the problems, separated by spaces. It includes the notes about sites, because a new
// problem is a note at first.
func siteProblems(s clusterstatus.Status) string {
	var kinds []string
	for i, p := range slices.Concat(s.Trouble, s.Notes) {
		if i < len(s.Trouble) || strings.HasPrefix(p.Kind, "site") {
			kinds = append(kinds, p.Kind)
		}
	}
	slices.Sort(kinds)
	return strings.Join(slices.Compact(kinds), " ")
}

// healthy waits until all members vote, all standbys stream, one at another site is synchronous, each virtual IP has a
// holder at its site, and status shows exactly the given problems. It returns the primary's host.
func (s *spread) healthy(problems ...string) (primary *rig.Host) {
	s.t.Helper()
	s.until("the cluster is healthy", func(ctx context.Context) error {
		all := s.Primaries(ctx)
		if len(all) != 1 {
			return fmt.Errorf("%d servers are primaries, want 1", len(all))
		}
		primary = all[0]
		status, err := primary.Status(ctx)
		if err != nil {
			return err
		}
		if got, want := siteProblems(status), strings.Join(problems, " "); got != want {
			return fmt.Errorf("the problems are %q, want %q", got, want)
		}
		if err := status.Healthy(problems...); err != nil {
			return err
		}
		if i := slices.IndexFunc(status.Watchdog.Members, func(m clusterstatus.Member) bool { return !m.Votes() }); i >= 0 {
			return fmt.Errorf("got the member %+v, want it to vote", status.Watchdog.Members[i])
		}
		if streams, err := primary.Query(ctx, "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"); streams != "3" {
			return fmt.Errorf("%q standbys stream (%w), want 3", streams, err)
		}
		if h := s.synchronous(ctx, primary); h == nil || h.Site == primary.Site || lossOf(status, primary.Site) == "commits" {
			return fmt.Errorf("no standby at another site has all commits of %s: %+v", primary.Name, status.Sites)
		}
		return errors.Join(s.holdsVIP(s.east), s.holdsVIP(s.west))
	})
	return primary
}

// synchronous returns the host of the standby that confirms the primary's commits, or nil.
func (s *spread) synchronous(ctx context.Context, primary *rig.Host) *rig.Host {
	address, _ := primary.Query(ctx, "SELECT host(client_addr) FROM pg_stat_replication WHERE sync_state = 'sync'")
	if i := slices.IndexFunc(s.Hosts, func(h *rig.Host) bool { return h.IP == address }); i >= 0 {
		return s.Hosts[i]
	}
	return nil
}

// holdsVIP returns an error unless one host of the site, and no other host, has the site's virtual IP.
func (s *spread) holdsVIP(site *rig.Site) error {
	holders, err := s.HoldersOf(site.VIP)
	if err != nil || len(holders) == 1 && holders[0].Site == site {
		return err
	}
	var names []string
	for _, h := range holders {
		names = append(names, h.Name)
	}
	return fmt.Errorf("%s is on %v, want one host of %s", site.VIP, names, site.Name)
}

// lossOf returns what the loss of a site would cost, or "" if status does not say.
func lossOf(s clusterstatus.Status, site *rig.Site) string {
	for _, entry := range s.Sites {
		if entry.Name == site.Name {
			return entry.Loss
		}
	}
	return ""
}

// predicts waits until status on the primary's host says that the loss of a site would have the given cost.
func (s *spread) predicts(site *rig.Site, cost string) {
	s.t.Helper()
	primary := s.primary()
	s.until("status names the cost of losing "+site.Name, func(ctx context.Context) error {
		status, err := primary.Status(ctx)
		return errors.Join(err, await.Equal(lossOf(status, site), cost))
	})
}

// reports waits until status on h has a problem of the given kind.
func (s *spread) reports(h *rig.Host, kind string) {
	s.t.Helper()
	s.until("status reports "+kind, func(ctx context.Context) error {
		status, err := h.Status(ctx)
		if err == nil && !slices.Contains(strings.Fields(siteProblems(status)), kind) {
			err = fmt.Errorf("the problems are %q", siteProblems(status))
		}
		return err
	})
}

// service connects from the client host, which is at none of the sites and lists all virtual IPs.
func (s *spread) service() ledger.Connect {
	return func(ctx context.Context) (*pgx.Conn, error) {
		return pgx.ConnectConfig(ctx, s.ServiceConfig(clientTimeout))
	}
}

// from connects from a host to pgproxy at the given address. The first login at a remote site needs many round trips.
func (s *spread) from(h *rig.Host, address string) ledger.Connect {
	cfg := s.ClientConfig(address, rig.ProxyPort, siteFailoverTime)
	cfg.DialFunc = h.Net.DialContext
	return func(ctx context.Context) (*pgx.Conn, error) { return pgx.ConnectConfig(ctx, cfg) }
}

// write starts a writer, and waits for its first row.
func (s *spread) write(connect ledger.Connect, every time.Duration) *ledger.TestWriter {
	s.t.Helper()
	s.writers++
	w := ledger.StartForTest(s.t, sitePatience, ledger.Options{
		Name: fmt.Sprint("writer-", s.writers), Connect: connect, Every: every, Timeout: clientTimeout, RetryAfter: every,
	})
	w.AwaitWrite(time.Now())
	return w
}

// writeOutside starts a writer on the client host.
func (s *spread) writeOutside() *ledger.TestWriter { return s.write(s.service(), 50*time.Millisecond) }

// writeInside starts a writer on each of a site's hosts with a server. Each uses the member on its own host.
func (s *spread) writeInside(site *rig.Site) (all []*ledger.TestWriter) {
	for _, h := range site.Hosts {
		if h.HasServer {
			all = append(all, s.write(s.from(h, h.IP), 250*time.Millisecond))
		}
	}
	return all
}

// finish stops the writers, and checks that every acknowledged row exists.
func finish(writers ...*ledger.TestWriter) {
	for _, w := range writers {
		w.Finish(0)
	}
}

// interrupted checks the longest time without an acknowledged row after since.
func (s *spread) interrupted(w *ledger.TestWriter, since time.Time, limit time.Duration) {
	s.t.Helper()
	w.AwaitWrite(time.Now())
	gap := ledger.LongestGap(w.Attempts(), since)
	if s.t.Logf("no writes for %.1f s", gap.Seconds()); gap > limit {
		w.Finish(0)
		late.Fatal(s.t, &late.Error{Bound: limit, Err: fmt.Errorf("writes returned after %.1f s", gap.Seconds())})
	}
}

// silent checks that none of the writers has had a row acknowledged that it sent after since.
func (s *spread) silent(since time.Time, writers ...*ledger.TestWriter) {
	s.t.Helper()
	for _, w := range writers {
		if i := slices.IndexFunc(w.Acked(), func(r ledger.Row) bool { return r.Sent.After(since) }); i >= 0 {
			row := w.Acked()[i]
			s.t.Fatalf("%s acknowledged row %d of %s after %v, want no acknowledgment", row.Server, row.ID, row.Writer, row.Done.Sub(since))
		}
	}
}
