package patroni

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/patroni/internal/lab"
)

// TestFailsafe kills etcd behind 20 pgproxies, and then starts another one. Patroni must keep its primary.
func TestFailsafe(t *testing.T) {
	pgtest.Long(t)
	s := start(t, lab.Options{Patroni: newestPatroni(t), Timers: "ttl: 30, loop_wait: 10, retry_timeout: 10, failsafe_mode: true"})
	h1 := s.Members[0]
	var proxies []*lab.Proxy
	for i := range 20 {
		p := s.pgproxy(fmt.Sprint("p", i), s.Failover(s.Members...), "health: {interval: 5s, timeout: 10s}")
		s.await(p, "status", "primary h1")
		proxies = append(proxies, p)
	}
	w := s.writer(proxies[0])
	// The leader needs one run of its loop to record the members that it must ask in failsafe mode.
	s.must(w.Await(s.ctx, time.Now().Add(11*time.Second), h1))

	s.must(s.Store.Kill())
	s.must(w.Await(s.ctx, time.Now().Add(time.Minute), h1))
	s.await(proxies[1], "status", "primary h1", "failsafe mode")
	keys := fmt.Sprintf("backend_urls: {h1: %q}, timers: {ttl: 30s, loop_wait: 10s, retry_timeout: 10s}, urls:", h1.URL())
	late := s.pgproxy("late", strings.Replace(s.Failover(h1), "urls:", keys, 1), fmt.Sprintf("backends: [{name: h1, address: %q}]", h1.Address()))
	s.wantNoLoss(s.writer(late), h1)
	if a := s.wantNoLoss(w, h1); a.Errors > 0 {
		t.Errorf("%d writes have failed, want none", a.Errors)
	}
}

// TestAdjustedTimers lowers only ttl, so that the stored timers leave no lease, but those that Patroni applies do.
func TestAdjustedTimers(t *testing.T) {
	pgtest.Long(t)
	s := start(t, lab.Options{Patroni: newestPatroni(t), Timers: "ttl: 30, loop_wait: 10, retry_timeout: 10"})
	h1 := s.Members[0]
	p := s.pgproxy("main", s.Failover(h1), "hold: {timeout: 5s}")
	w := s.writer(p)
	_, err := h1.Call(s.ctx, http.MethodPatch, "/config", `{"ttl": 20}`)
	s.must(err)
	s.await(p, "check --servers", "ttl + loop_wait = 21s")
	s.must(w.Await(s.ctx, time.Now().Add(ttl), h1))
	if a := s.wantNoLoss(w, h1); a.Errors > 0 {
		t.Errorf("%d writes have failed, want none", a.Errors)
	}
}
