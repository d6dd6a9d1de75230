package failover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// TestSitesThree has its witness at a third site. The servers at west have the higher failover_priority, so only the
// sites keep the primary at east.
func TestSitesThree(t *testing.T) {
	pgtest.Long(t)
	s := startSpread(t, rig.Options{
		Sites: []rig.SitePlan{
			{Name: "east", Hosts: []string{"h1", "h2"}}, {Name: "west", Hosts: []string{"h3", "h4"}}, {Name: "north", Hosts: []string{"w1"}},
		},
		Unlabeled: true, Priority: map[string]int{"h3": 5, "h4": 5}, Sections: "failover: {synchronous: on}\n",
	})
	s.label()
	s.order(s.h1, "config", "set", "failover.tolerance=0s") // for siteFailoverTime
	s.step("virtual IPs", s.testVirtualIPs)
	s.step("restart", s.testRestart)
	s.step("shutdown", s.testShutdown)
	s.step("broken link", s.testBrokenLink)
	for _, site := range []*rig.Site{s.Sites[2], s.west, s.east} {
		s.step("cut "+site.Name, func() { s.testCut(site) })
	}
	s.step("kills", s.testKills)
}

// label gives the hosts of the running cluster their sites, and corrects a misspelled one. No client may notice.
// That needs the default tolerance, because the lab's router can delay packets for longer than a heartbeat.
func (s *spread) label() {
	w := s.write(s.from(s.h1, s.h1.IP), 50*time.Millisecond)
	w.SetTimeout(sitePatience)
	// shows waits until the members have the given sites, in the order of the hosts.
	shows := func(sites, problems string) {
		s.t.Helper()
		s.until("status shows the sites "+sites, func(ctx context.Context) error {
			status, err := s.h1.Status(ctx)
			got := make([]string, len(s.Hosts))
			for _, m := range status.Watchdog.Members {
				for i, h := range s.Hosts {
					if h.Name == m.Name {
						got[i] = m.Site
					}
				}
			}
			return errors.Join(err, await.Equal(strings.Join(got, " "), sites), await.Equal(siteProblems(status), problems))
		})
	}
	set := func(h *rig.Host, site string) {
		s.edit(h, `\A(site: .*\n)?`, "site: "+site+"\n")
		s.order(h, "reload")
	}
	for _, h := range s.Servers() {
		set(h, h.Site.Name)
	}
	s.reports(s.h1, "site_missing")
	s.refused(s.h1, "site", "config", "set", "failover.synchronous_site=other")
	set(s.Host("w1"), "nroth")
	shows("east east west west nroth", "")
	set(s.Host("w1"), "north")
	shows("east east west west north", "")
	s.order(s.h1, "config", "set", "failover.synchronous_site=other")
	s.staysAtEast("the labels")
	if a := w.Finish(0); len(a.Failed)+len(a.Unknown)+a.Sessions > 0 {
		s.t.Errorf("a client has noticed the labels, want no error and no lost session: %s", &a)
	}
}

// staysAtEast waits for a healthy cluster, whose primary must be at east, and returns the primary's host.
func (s *spread) staysAtEast(after string) *rig.Host {
	s.t.Helper()
	primary := s.healthy()
	if primary.Site != s.east {
		s.t.Fatalf("after %s, the primary is %s at %s, want one at east", after, primary.Name, primary.Site.Name)
	}
	return primary
}

// readsStayLocal checks that the reads through each virtual IP run at its site. The primary may run them at first,
// because a member that has just started must load the catalog. No other writer may be running: it can have moved to west's
// address, whose reads then need commits that only the primary has.
func (s *spread) readsStayLocal() {
	s.t.Helper()
	primary := s.primary()
	w := s.write(s.from(s.h1, s.east.VIP), 50*time.Millisecond)
	for _, site := range []*rig.Site{s.east, s.west} {
		s.until("reads through "+site.VIP+" run at "+site.Name, func(ctx context.Context) error {
			servers, err := s.readThrough(ctx, site)
			for _, h := range servers {
				if h.Site != site && h != primary {
					return await.Stop(fmt.Errorf("the standby %s ran a read", h.Name))
				} else if h.Site != site {
					err = fmt.Errorf("the primary %s ran a read", h.Name)
				}
			}
			return errors.Join(err, await.Equal(len(servers) > 0, true))
		})
	}
	finish(w)
}

// readThrough reads in ten new sessions through a site's virtual IP, and returns the hosts whose servers ran the reads.
func (s *spread) readThrough(ctx context.Context, site *rig.Site) (servers []*rig.Host, err error) {
	read := fmt.Sprintf("SELECT %d FROM rows LIMIT 1", time.Now().UnixNano())
	for range 10 {
		conn, err := s.from(site.Hosts[0], site.VIP)(ctx)
		if err != nil {
			return nil, err
		}
		defer ledger.HangUp(conn)
		if err := conn.PgConn().Exec(ctx, read).Close(); err != nil {
			return nil, err
		}
	}
	for _, h := range s.Servers() {
		n, err := h.Query(ctx, "SELECT count(*) FROM pg_stat_activity WHERE query = '"+read+"'")
		if err != nil {
			return nil, err
		}
		if n != "0" {
			servers = append(servers, h)
		}
	}
	return servers, nil
}

// testVirtualIPs kills the holder of each address. The address must move within its site.
func (s *spread) testVirtualIPs() {
	s.readsStayLocal()
	for _, site := range []*rig.Site{s.east, s.west} {
		w := s.write(s.from(site.Hosts[0], site.VIP), 50*time.Millisecond)
		holders, err := s.HoldersOf(site.VIP)
		s.must(err)
		holder := holders[0]
		s.must(holder.KillMember())
		<-holder.MemberEnded()
		s.until("the address has moved", func(context.Context) error {
			kept, err := holder.Holds()
			return errors.Join(err, await.Equal(kept, false), s.holdsVIP(site))
		})
		w.AwaitWrite(time.Now())
		s.must(holder.StartMember())
		s.staysAtEast("the loss of the member " + holder.Name)
		finish(w)
	}
}

// testKills kills the primary 20 times, and its whole host in every fifth round. In every second round, the neighbor
// lacks a commit that it must fetch from the other site.
func (s *spread) testKills() {
	if s.healthy().Site != s.east {
		s.order(s.h1, "promote", "h1")
	}
	primary := s.healthy()
	w, ctx := s.writeOutside(), s.t.Context()
	for round := 1; round <= 20; round++ {
		s.awaitPromotable(neighbor(primary), w)
		table, unblock := fmt.Sprint("kill_", round), func() error { return nil }
		if round%2 == 0 {
			block, err := neighbor(primary).Net.BlockReplies(primary.Net, rig.ServerPort)
			s.must(err)
			unblock = block.Remove
		}
		s.must(primary.Exec(ctx, "CREATE TABLE "+table+" ()"))
		kill, began := primary.KillServer, time.Now()
		if round%5 == 0 {
			kill = primary.SwitchOff
		}
		s.must(kill())
		s.until("another server is the primary", func(ctx context.Context) error {
			all := s.Primaries(ctx)
			return await.Equal(len(all) == 1 && all[0] != primary, true)
		})
		s.interrupted(w, began, siteFailoverTime)
		s.must(errors.Join(unblock(), primary.SwitchOn()))
		primary = s.staysAtEast(fmt.Sprint("kill ", round))
		s.must(primary.Exec(ctx, "DROP TABLE "+table))
	}
	finish(w)
	s.readsStayLocal()
}

// awaitPromotable waits until the agent of h has finished its rewind, which happens about a second after the server is up.
// The writer's rows give the agent time to report that.
func (s *spread) awaitPromotable(h *rig.Host, w *ledger.TestWriter) {
	s.t.Helper()
	s.until("the rewind of "+h.Name+" has ended", func(ctx context.Context) error {
		if _, err := os.Stat(filepath.Join(h.MemberDir, "agent", "marker.json")); !errors.Is(err, os.ErrNotExist) {
			return errors.Join(errors.New("its marker exists"), err)
		}
		return w.AwaitAcked(ctx, time.Now(), 5)
	})
}

func (s *spread) testRestart() {
	w := s.writeOutside()
	s.order(s.west.Hosts[0], "restart", "--yes")
	s.staysAtEast("a restart")
	s.onlyEastAcknowledged(w)
	s.readsStayLocal()
}

// testShutdown stops the primary's member as the systemd unit does during a shutdown.
func (s *spread) testShutdown() {
	primary, ctx := s.healthy(), s.t.Context()
	primary.Env = []string{"RUNTIME_DIRECTORY=" + primary.SocketDir}
	s.must(errors.Join(primary.StopMember(ctx), primary.StartMember()))
	s.staysAtEast("a restart of pgproxy")
	w, marker := s.writeOutside(), filepath.Join(primary.SocketDir, "host-shutdown")
	s.must(errors.Join(os.Mkdir(marker, 0o700), primary.StopMember(ctx)))
	if next := s.primary(); next != neighbor(primary) {
		s.t.Fatalf("the shutdown of %s has left the primary on %s, want %s", primary.Name, next.Name, neighbor(primary).Name)
	}
	s.must(errors.Join(os.RemoveAll(marker), primary.SwitchOff(), primary.SwitchOn()))
	s.staysAtEast("a shutdown")
	s.onlyEastAcknowledged(w)
	s.readsStayLocal()
}

// onlyEastAcknowledged finishes a writer, and checks that the primary has not been at west in the meantime.
func (s *spread) onlyEastAcknowledged(w *ledger.TestWriter) {
	s.t.Helper()
	finish(w)
	for _, row := range w.Acked() {
		if address := row.Address(); address != s.h1.IP && address != s.h2.IP {
			s.t.Fatalf("%s acknowledged row %d, want a server at east", address, row.ID)
		}
	}
}

// testCut isolates a site whose loss status predicts to cost nothing. Clients inside the site keep trying to write.
func (s *spread) testCut(site *rig.Site) {
	before := s.healthy()
	s.predicts(site, "nothing")
	w, inside := s.writeOutside(), s.writeInside(site)
	site.Net.Isolate()
	began := time.Now()
	s.until("the site is reported as lost", func(ctx context.Context) error {
		observer := s.h1
		if site == s.east {
			observer = s.west.Hosts[0]
		}
		status, err := observer.Status(ctx)
		for _, m := range status.Watchdog.Members {
			if m.Site == site.Name {
				err = errors.Join(err, await.Equal(m.State, "lost"))
			}
		}
		return err
	})
	s.interrupted(w, began, siteFailoverTime)
	s.silent(began, inside...)
	site.Net.Reconnect()
	if after := s.healthy(); after != before && before.Site != site {
		s.t.Errorf("the primary has moved from %s to %s, want it to stay", before.Name, after.Name)
	}
	s.interrupted(w, began, siteFailoverTime)
	finish(append(inside, w)...)
}
