package scenario

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// DaySettings are the PostgreSQL settings that Chaos.Day requires. They enable logical decoding and prepared
// transactions, and keep WAL replay from canceling queries on a standby. Chaos.Day also requires
// rig.Options.Archive.
var DaySettings = map[string]string{
	"wal_level":                   "logical",
	"max_prepared_transactions":   "10",
	"max_standby_streaming_delay": "-1",
}

// Changes names the faults and operator commands that are combined with routine work by default if Chaos.Day
// is set.
var Changes = []string{"server-killed", "promote", "recover", "server-restarted"}

// outsiders are the hosts outside the cluster that Chaos.Day uses.
type outsiders struct {
	partner *rig.Host // runs a server that publishes to the cluster, or subscribes to it
	backup  *rig.Host // stores the base backup taken before the first round
	scratch *rig.Host // runs pg_receivewal, a clone of a standby, or the restored backup
}

// OnlyWorks limits a Day run to the named kinds of routine work.
func (c *Chaos) OnlyWorks(only []string) error {
	all := c.works()
	for _, name := range only {
		i := slices.IndexFunc(all, func(w fault) bool { return w.name == name })
		if i < 0 {
			var known []string
			for _, w := range all {
				known = append(known, w.name)
			}
			return fmt.Errorf("select the work %q: there are %s", name, strings.Join(known, ", "))
		}
		c.onlyWorks = append(c.onlyWorks, all[i])
	}
	return nil
}

// works returns the kinds of routine work in the order in which the rounds use them.
func (c *Chaos) works() []fault {
	switch {
	case len(c.onlyWorks) > 0:
		return c.onlyWorks
	case c.Synchronous:
		return slices.Concat(guaranteeWorks, works)
	}
	return works
}

// prepareDay creates the tables and the hosts outside the cluster, and takes the base backup.
func (c *Chaos) prepareDay(ctx context.Context, r *Run) (err error) {
	first := r.Hosts[0]
	if err := first.Exec(ctx, "CREATE TABLE work AS SELECT generate_series(1, 1000) AS n; CREATE PUBLICATION nothing"); err != nil {
		return err
	}
	if _, err := first.QueryApp(ctx, feedTable); err != nil {
		return err
	}
	if err := r.prepareTable(ctx); err != nil {
		return err
	}
	if c.outsiders.partner, err = r.AddOutsider("partner"); err != nil {
		return err
	}
	if c.outsiders.backup, err = r.AddOutsider("backup"); err != nil {
		return err
	}
	if c.outsiders.scratch, err = r.AddOutsider("scratch"); err != nil {
		return err
	}
	if err := c.outsiders.partner.InitServer(ctx); err != nil {
		return err
	}
	if err := c.outsiders.partner.Exec(ctx, feedTable+"; CREATE PUBLICATION feed FOR TABLE feed"); err != nil {
		return err
	}
	// The backup is taken after two switchovers, so that it contains the settings that the agent leaves on a
	// former standby.
	for _, h := range []*rig.Host{r.Hosts[1], first} {
		if _, err := h.PCP(ctx, "promote", h.Name); err != nil {
			return err
		}
		if err := c.settle(ctx, r); err != nil {
			return err
		}
	}
	return c.outsiders.backup.CopyServer(ctx, first)
}

// drawDay returns the injections for one round of a Day run: the next kind of routine work, an archive
// failure in half of the rounds, and a fault. Some kinds of work specify their own faults.
func (c *Chaos) drawDay(r *Run, number int) []injection {
	works := c.works()
	turn := (number - 1) % len(works)
	all := []injection{c.drawOne(r, works[turn:turn+1])}
	if c.random.IntN(2) == 0 {
		all = append(all, c.drawOne(r, []fault{{on: archiveTrouble}}))
	}
	if then := all[0].then; then != nil {
		return append(all, then...)
	}
	return append(all, c.drawOne(r, c.faults))
}

// archiveTrouble makes WAL archiving slow or makes it fail, either on the primary or on all servers.
func archiveTrouble(t target) injection {
	state := []rig.ArchiveState{rig.ArchiveLags, rig.ArchiveFails}[t.random.IntN(2)]
	if t.random.IntN(2) == 0 {
		return t.troubleArchive(state, t.Servers()...)
	}
	return t.troubleArchive(state, t.Primary)
}

// troubleArchive returns an injection that sets the state of WAL archiving on the given hosts and then makes
// the primary complete two WAL segments.
func (t target) troubleArchive(state rig.ArchiveState, hosts ...*rig.Host) injection {
	set := func(state rig.ArchiveState) (err error) {
		for _, h := range hosts {
			err = errors.Join(err, h.SetArchive(state))
		}
		return err
	}
	s := t.work(fmt.Sprintf("the archive %s for %s", state, names(hosts)), func(ctx context.Context) error {
		if err := set(state); err != nil {
			return err
		}
		// retried, because other work may terminate the session
		return await.Poll(ctx, "two segments are complete", func(ctx context.Context) error {
			return errors.Join(switchWAL(ctx, t.Primary), switchWAL(ctx, t.Primary))
		}, await.Limit(waitTimeout))
	}, func(context.Context) error { return set(rig.ArchiveWorks) })
	s.lasts = t.lasts
	return s
}

// switchWAL completes the primary's current WAL segment. It writes a record first, because PostgreSQL does
// not switch away from an empty segment. It does not wait for a lock or a standby.
func switchWAL(ctx context.Context, primary *rig.Host) error {
	return primary.Exec(ctx, "SELECT pg_create_restore_point('day'); SELECT pg_switch_wal()")
}

// aheadFor is how long the primary keeps running while its standbys receive no WAL. The time is too short for
// the cluster to react.
const aheadFor = 500 * time.Millisecond

// killAhead returns an injection that kills the primary while it has WAL that no standby has received,
// including a complete segment. The failover then loses every commit that was acknowledged without
// confirmation from a real standby.
func (t target) killAhead() injection {
	var blocks []*netlab.Block
	return injection{
		what: "the standbys receive nothing from " + t.Primary.Name + ", and then its server is killed", part: "network", mayReplace: t.Primary.Name, lasts: t.lasts,
		begin: func(ctx context.Context) error {
			for _, h := range t.Servers() {
				if h == t.Primary {
					continue
				}
				b, err := h.Net.BlockReplies(t.Primary.Net, rig.ServerPort)
				if err != nil {
					return err
				}
				blocks = append(blocks, b)
			}
			select {
			case <-ctx.Done():
			case <-time.After(aheadFor):
			}
			return errors.Join(switchWAL(ctx, t.Primary), t.Primary.KillServer())
		},
		end: func(context.Context) (err error) {
			for _, b := range blocks {
				err = errors.Join(err, b.Remove())
			}
			return err
		},
	}
}

// loseUnarchived destroys the primary's data directory while WAL segments are waiting to be archived, so that
// only the standbys have those segments.
func loseUnarchived(t target) injection {
	lost := t.Primary
	s := t.work("WAL waits for the archive on "+lost.Name, func(context.Context) error { return nil }, nil)
	s.then = []injection{t.troubleArchive(rig.ArchiveFails, lost), {
		what: "the server of " + lost.Name + " is killed, and its data directory is lost", part: "server of " + lost.Name, mayReplace: lost.Name,
		begin: func(context.Context) error { return lost.DeleteData() },
		operate: func(ctx context.Context) error {
			if err := t.awaitAcked(ctx, time.Now(), 1); err != nil {
				return err
			}
			return await.Poll(ctx, lost.Name+" is copied anew", func(ctx context.Context) error {
				_, err := t.standby().PCP(ctx, "recover", lost.Name)
				return err
			}, await.Limit(waitTimeout))
		},
	}}
	return s
}

func ofArchive(f clusterstatus.Finding) bool { return strings.HasPrefix(f.Kind, "archive_") }

// mentions reports whether any one of the lines contains all of the words.
func mentions(lines []clusterstatus.Finding, words ...string) bool {
	return slices.ContainsFunc(lines, func(l clusterstatus.Finding) bool {
		return !slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(l.Reason, word) })
	})
}

// awaitStatus checks rule 9: it waits until the output of pgproxy status on a standby's host satisfies ok.
func (t target) awaitStatus(ctx context.Context, what string, ok func(clusterstatus.Status) bool) error {
	began := time.Now()
	err := await.Poll(ctx, "status "+what, func(ctx context.Context) error {
		s, err := t.standby().Status(ctx)
		if err != nil {
			return err
		}
		if !ok(s) {
			return fmt.Errorf("it has the problems %q and the notes %q", s.Trouble, s.Notes)
		}
		return nil
	}, await.Limit(waitTimeout))
	if err != nil {
		return late.Wrong(fmt.Errorf("rule 9: %w", err))
	}
	t.Log("  status %s after %.1f s", what, time.Since(began).Seconds())
	return nil
}
