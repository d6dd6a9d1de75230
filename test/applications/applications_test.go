package applications

import (
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

const (
	users = 4
	// actions is the number of actions of each user before the switchover, and again after it.
	actions = 30
	// patience limits each request to an application.
	patience = 3 * time.Minute

	recommended = "pool: {mode: transaction, prepare: [{constants: true}]}\nbalance: {transactions: until_write}\n"
	// These settings keep a busy machine from causing a failover or from cutting a transaction short.
	patientSections = "health: {timeout: 10s, retries: 2}\nhold: {drain: 20s, timeout: 2m}\n"
	patientWatchdog = "lease: 5s\nheartbeat: 3s\nleader_lease: 3s\n"
)

// An application is a web application and the script of its users.
type application struct {
	name string // name of its database, and of its directory in testdata
	// install creates the schema, and returns the command that serves HTTP on siteAddress.
	install func(s *site) []string
	logIn   func(ctx context.Context, u *user) error
	// write stores text, and returns the path of a page that must show it.
	write func(ctx context.Context, u *user, text string) (path string, err error)
	pages []string // paths that the users read
}

func TestApplications(t *testing.T) {
	pgtest.Long(t)
	programs, err := installation.Build(t.Context(), t.TempDir())
	must(t, err)
	suitelock.Hold(t)
	for _, app := range []application{mediaWiki, redmine, django} {
		t.Run(app.name, func(t *testing.T) {
			c := startCluster(t, programs, app.name)
			startSite(t, c, app)
			before := report(t, c, app.name)
			browseThroughSwitchover(t, c, app)
			out, err := c.Host("h1").PCP(t.Context(), "routing")
			must(t, err)
			t.Log("pgproxy routing, including the installation:\n" + out)
			checkShare(t, before, report(t, c, app.name))
			await.Until(t, "no session is pinned", func(context.Context) error {
				if pins := report(t, c, app.name).Pins; len(pins) > 0 {
					return fmt.Errorf("pins: %+v", pins)
				}
				return nil
			})
			must(t, c.Panicked())
		})
	}
}

// startCluster starts three hosts with equal weights, and creates a database that reports its schema changes.
func startCluster(t *testing.T, programs installation.Programs, database string) *rig.Cluster {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	in, err := installation.Start(ctx, programs, rig.Options{Sections: recommended + patientSections, Watchdog: patientWatchdog})
	must(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(in.Report(context.Background(), 20))
		}
		must(t, in.Close())
	})
	h1 := in.Host("h1")
	must(t, h1.Exec(ctx, "CREATE DATABASE "+database+" OWNER "+pgserver.AppUser))
	setup, err := exec.CommandContext(ctx, programs.Proxy, "setup-sql", "--user", pgserver.MonitorUser).Output()
	must(t, err)
	psql := exec.CommandContext(ctx, "psql", "-Xq", "-vON_ERROR_STOP=1", "-h", h1.SocketDir, "-p", fmt.Sprint(rig.ServerPort), database, pgserver.Superuser)
	psql.Stdin = strings.NewReader(string(setup))
	if out, err := psql.CombinedOutput(); err != nil {
		t.Fatalf("run setup-sql: %v\n%s", err, out)
	}
	return in.Cluster
}

// browseThroughSwitchover lets the users work, and fails the test if one of them sees an error.
func browseThroughSwitchover(t *testing.T, c *rig.Cluster, app application) {
	t.Helper()
	g, ctx := errgroup.WithContext(t.Context())
	switching, switched := context.WithCancel(ctx)
	defer switched()
	var warm sync.WaitGroup
	warm.Add(users)
	var all []*user
	for i := range users {
		u := newUser(t, c, app, i)
		must(t, app.logIn(ctx, u))
		all = append(all, u)
	}
	for _, u := range all {
		g.Go(func() error {
			err := u.act(ctx, actions)
			warm.Done()
			for err == nil && switching.Err() == nil {
				err = u.act(ctx, 1)
			}
			if err != nil {
				return err
			}
			return u.act(ctx, actions)
		})
	}
	g.Go(func() error {
		defer switched()
		warm.Wait()
		_, err := c.Host("h1").PCP(ctx, "promote", "h2")
		return err
	})
	must(t, g.Wait())
	if got := c.Primaries(t.Context()); len(got) != 1 || got[0].Name != "h2" {
		t.Fatalf("the primaries are %v, want h2", got)
	}
}

// checkShare checks the share of the standbys in the reads between two reports. It includes the series of quick reads, which
// pgproxy has chosen a standby for, and leaves to the primary only while that is faster.
func checkShare(t *testing.T, before, after pcp.Routing) {
	t.Helper()
	counts := map[string]uint64{}
	for _, c := range after.Routes {
		counts[c.Reason] = c.Reads
	}
	for _, c := range before.Routes {
		counts[c.Reason] -= c.Reads
	}
	reads := after.Reads - before.Reads
	if reads < users*actions {
		t.Fatalf("pgproxy counted %d reads, want at least %d", reads, users*actions)
	}
	share := 100 * (counts["standby"] + counts["series"]) / reads
	t.Logf("%d %% of the users' %d reads ran on standbys or in a series, and %d %% were prepared: %v", share, reads, 100*(after.Prepared-before.Prepared)/reads, counts)
	if share < 40 || counts["standby"] == 0 {
		t.Errorf("the standbys were chosen for %d %% of the reads and ran %d, want at least 40 %% and some", share, counts["standby"])
	}
}

// report returns what pgproxy routing shows for a database.
func report(t *testing.T, c *rig.Cluster, database string) (found pcp.Routing) {
	t.Helper()
	await.Until(t, "all members report their reads", func(ctx context.Context) error {
		out, err := c.Host("h3").PCP(ctx, "routing", "-o", "json")
		if err != nil {
			return err
		}
		var all []pcp.Routing
		if err := json.Unmarshal([]byte(out), &all); err != nil { // out includes any warning
			return fmt.Errorf("%w: %s", err, out)
		}
		for _, found = range all {
			if found.Name == database {
				return nil
			}
		}
		return fmt.Errorf("the database is missing: %s", out)
	})
	return found
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
