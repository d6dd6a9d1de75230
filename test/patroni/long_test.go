package patroni

import (
	"context"
	"fmt"
	"net/http"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/patroni/internal/lab"
)

// TestPause stops every Patroni during a pause, as an operator does for an upgrade.
func TestPause(t *testing.T) {
	pgtest.Long(t)
	s := start(t, lab.Options{})
	h1 := s.Members[0]
	p := s.pgproxy("main", s.Failover(s.Members...))
	w := s.writer(p)
	s.await(p, "adopt h2", "Patroni determines the primary")
	s.await(p, "failover off", "use patronictl pause")
	s.await(p, "recover h2", "use patronictl reinit")

	s.setPause(true)
	s.await(p, "status", "Patroni is paused")
	for _, m := range s.Members { // the leader's key expires in the first round
		s.must(m.Patroni.Kill())
		s.must(w.Await(s.ctx, time.Now().Add(ttl+2*time.Second), h1))
	}
	if a := s.wantNoLoss(w, h1); a.Errors > 0 {
		t.Errorf("%d writes have failed during the pause", a.Errors)
	}

	s.must(p.Kill())
	s.must(p.StartPgproxy())
	w = s.writer(p)
	for _, m := range s.Members {
		s.must(m.StartPatroni())
	}
	s.leader(h1)
	s.setPause(false)
	s.await(p, "status", "primary h1", "!paused", "!problem")
	s.must(w.Await(s.ctx, time.Now(), h1))
}

// setPause pauses or resumes Patroni, and waits until all members have noticed.
func (s *scenario) setPause(on bool) {
	s.t.Helper()
	_, err := s.Members[0].Call(s.ctx, http.MethodPatch, "/config", fmt.Sprintf(`{"pause": %t}`, on))
	s.must(err)
	for _, m := range s.Members {
		await.Until(s.t, m.Name+" knows of the pause", func(ctx context.Context) error {
			text, err := m.Call(ctx, http.MethodGet, "/patroni", "")
			if err == nil && strings.Contains(string(text), `"pause": true`) != on {
				err = fmt.Errorf("its status is %s", text)
			}
			return err
		})
	}
}

// TestMembersChange checks that the backends follow Patroni's members, and that check reports what it finds.
func TestMembersChange(t *testing.T) {
	pgtest.Long(t)
	s := start(t, lab.Options{})
	h1, h3 := s.Members[0], s.Members[2]
	p := s.pgproxy("main", s.Failover(h1))
	w := s.writer(p)
	s.await(p, "nodes", "h3")
	s.await(p, "check --servers", "!patroni:", "!hold.timeout")

	s.must(h3.Patroni.Kill())
	s.await(p, "check --servers", "patroni: the Patroni of h3 at http://10.77.0.13:8008 is unreachable")
	s.await(p, "nodes", "h2", "!h3")
	s.must(h3.StartPatroni())
	s.await(p, "nodes", "h3")

	await.Until(s.t, "h3 takes over", func(ctx context.Context) error {
		_, err := h1.Call(ctx, http.MethodPost, "/switchover", `{"leader": "h1", "candidate": "h3"}`)
		return err
	})
	s.must(w.Await(s.ctx, time.Now(), h3))
	s.wantNoLoss(w, h3)
	s.await(p, "status", "primary h3", "!problem", "!quarantine")
	s.await(p, "events", "Patroni's leader")

	s.must(p.Configure(s.Failover(h1), "hold: {timeout: 5s}", `backends: [{name: h1, address: "10.77.0.11:5432"}]`))
	s.await(p, "check --servers", "hold.timeout is 5s", "Patroni's leader h3 (10.77.0.13:5432) is not in backends")
}

// TestWatchdog runs three pgproxies as one watchdog, and kills the leader's Patroni.
func TestWatchdog(t *testing.T) {
	pgtest.Long(t)
	s := start(t, lab.Options{})
	h1 := s.Members[0]
	secret, err := exec.CommandContext(s.ctx, binary, "keygen").Output()
	s.must(err)
	s.must(s.Write("watchdog.secret", string(secret)))
	const members = `members: [{name: p1, address: "10.77.0.21:9000"}, {name: p2, address: "10.77.0.22:9000"}, {name: p3, address: "10.77.0.23:9000"}]`
	var proxies []*lab.Proxy
	for i := 1; i <= 3; i++ {
		watchdog := fmt.Sprintf(`watchdog: {listen: "10.77.0.2%d:9000", secret_file: watchdog.secret, %s}`, i, members)
		proxies = append(proxies, s.pgproxy(fmt.Sprint("p", i), s.Failover(s.Members...), watchdog))
	}
	var writers []*lab.Writer
	for _, p := range proxies {
		writers = append(writers, s.writer(p))
	}
	s.await(proxies[0], "status", "primary h1", "!problem")

	s.must(h1.Patroni.Kill())
	killed := time.Now()
	leader := s.leader(s.Members[1:]...)
	for _, w := range writers {
		s.must(w.Await(s.ctx, killed, leader))
		s.wantNoLoss(w, leader)
	}
	s.await(proxies[1], "status", "primary "+leader.Name)
}
