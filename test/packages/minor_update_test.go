package packages

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

const (
	// runsNewProgram succeeds if the server runs the installed program. The link would otherwise end in "(deleted)".
	runsNewProgram = "readlink /proc/$(" + postmaster + ")/exe | grep '/postgres$'"
	replaceProgram = "cd /usr/lib/postgresql/15/bin && cp postgres new && mv new postgres"
)

// TestMinorUpdate updates three hosts with strict replication, while one client writes and another is idle.
func TestMinorUpdate(t *testing.T) {
	pgtest.Long(t)
	s := bootSite(t)
	s.found()
	h1, h2, h3 := s.hosts["h1"], s.hosts["h2"], s.hosts["h3"]
	h1.moveToOwnUnit()
	h1.run("pgproxy config set failover.synchronous=strict hold.drain=20s hold.timeout=2m")
	s.everywhere(offerUpdate)
	s.awaitProtected()
	client, err := s.lab.Add("client", "10.77.0.50/24")
	if err != nil {
		t.Fatal(err)
	}
	w := startWriter(t, client)
	idle, err := w.connect(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer idle.Close(t.Context())
	useIdle := func() {
		t.Helper()
		if _, err := idle.Exec(t.Context(), "SELECT 1"); err != nil {
			t.Fatalf("the idle client gets %v, want no error", err)
		}
	}
	useIdle()

	t.Log("the primary still runs in its own unit, so the package stops it")
	s.updateAtOnce(readSomeSteps(t, "upgrades.md", "PostgreSQL minor upgrade").step(1))
	useIdle()

	t.Log("the agents have started all servers")
	primary, earlier := s.primary(), len(w.failures())
	s.updateAtOnce("dpkg -i /srv/updates/next.deb")
	useIdle()
	if now, failures := s.primary(), w.failures()[earlier:]; now != primary || len(failures) > 0 {
		t.Errorf("the primary is %s, and the writer got %v; want %s and no errors", now, failures, primary)
	}

	t.Log("the key leaves the restart to an operator, although h3 cannot stream, and h2 stays stopped")
	s.makePrimary("h1")
	h1.run("pgproxy config set failover.restart_after_update=false failover.synchronous=on")
	h2.run("pgproxy server stop")
	h1.awaitOutput("pgproxy nodes", "^h2 .* down ")
	h2.wait("the agent has noticed the shutdown", "", "test -e /var/lib/pgproxy/agent/stopped")
	h2.run(replaceProgram)
	// As after a real update, only the next postmaster of h3 can load the WAL receiver's library.
	const library = "/usr/lib/postgresql/15/lib/libpqwalreceiver.so"
	h3.run("mv " + library + ` /root/library && systemd-run sh -c "tail --pid $(` + postmaster + ") -f /dev/null; mv /root/library " + library + `"`)
	h3.run(replaceProgram)
	h1.run(locally("postgres", "SELECT pg_terminate_backend(pid) FROM pg_stat_replication"))
	h1.wait("h3 cannot return to service", "", "pgproxy detach h3 && pgproxy attach h3 && pgproxy status | grep 'is false on h3.* run pgproxy restart' && pgproxy nodes | grep '^h3 .* waiting '")
	h1.run("pgproxy detach h2 && pgproxy restart --pending --yes")
	h3.run(runsNewProgram)
	h2.run("! pg_isready")
	t.Logf("writes waited for at most %v", w.stop())
}

// updateAtOnce runs an installation on all hosts at the same moment. Three minutes later at the latest, all servers must run
// the new program, and the status must be clean.
func (s *site) updateAtOnce(install string) {
	s.t.Helper()
	var installing sync.WaitGroup
	for name, m := range s.hosts {
		installing.Go(func() {
			if out, err := m.tryFor(3*patience, "y\n", "set -e\n"+install); err != nil || !strings.Contains(out, "Unpacking postgresql-15") {
				s.t.Errorf("the installation on %s returns %v, want postgresql-15 unpacked:\n%s", name, err, out)
			}
		})
	}
	installing.Wait()
	began := time.Now()
	await.Until(s.t, "the update is complete", func(context.Context) error {
		for name, m := range s.hosts {
			if out, err := m.try("", "pgproxy status && "+runsNewProgram); err != nil {
				return fmt.Errorf("%s: %w: %s", name, err, out)
			}
		}
		return nil
	}, await.Limit(3*time.Minute))
	s.t.Logf("the update was complete %v after the installation", time.Since(began).Round(time.Second))
	s.awaitProtected()
}
