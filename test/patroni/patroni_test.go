package patroni

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
	"github.com/pgproxy/pgproxy/test/patroni/internal/lab"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// Patroni 3.2 and later accept no ttl below 20 seconds.
const (
	ttl    = 20 * time.Second
	timers = "ttl: 20, loop_wait: 1, retry_timeout: 5"
)

var (
	binary string
	newest = flag.Bool("newest", false, "use the Patroni of Debian's unstable release in all tests")
)

func TestMain(m *testing.M) { os.Exit(proxytest.Main(m, &binary)) }

// scenario is a Patroni cluster that belongs to one test.
type scenario struct {
	*lab.Lab
	t   *testing.T
	ctx context.Context
}

func newestPatroni(t *testing.T) string {
	t.Helper()
	path, err := lab.NewestPatroni(t.Context(), "../..")
	if err != nil {
		t.Fatal(err)
	}
	return path
}

func start(t *testing.T, o lab.Options) *scenario {
	if *newest {
		o.Patroni = newestPatroni(t)
	}
	suitelock.Hold(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	s := &scenario{t: t, ctx: ctx}
	o.Binary, o.Timers = binary, cmp.Or(o.Timers, timers)
	var err error
	s.Lab, err = lab.Start(ctx, o)
	s.must(err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(s.Logs(40))
		}
		s.must(s.Close())
	})
	return s
}

func (s *scenario) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// pgproxy starts a pgproxy with the given sections on a new host.
func (s *scenario) pgproxy(name string, sections ...string) *lab.Proxy {
	s.t.Helper()
	p, err := s.AddProxy(name)
	s.must(err)
	s.must(p.Configure(sections...))
	s.must(p.StartPgproxy())
	return p
}

func (s *scenario) writer(p *lab.Proxy) *lab.Writer {
	s.t.Helper()
	w, err := s.StartWriter(s.ctx, p)
	s.must(err)
	return w
}

// await repeats a command until its output contains all texts in want. A text that begins with ! must be
// absent. Any white space in the output counts as one space.
func (s *scenario) await(p *lab.Proxy, command string, want ...string) {
	s.t.Helper()
	await.Until(s.t, "pgproxy "+command+" has the expected output", func(ctx context.Context) error {
		out, _ := p.Command(ctx, strings.Fields(command)...) // the exit status is not 0 if there is a problem
		for _, text := range want {
			if text, absent := strings.CutPrefix(text, "!"); strings.Contains(strings.Join(strings.Fields(out), " "), text) == absent {
				return fmt.Errorf("want %q in:\n%s", want, out)
			}
		}
		s.t.Logf("%s: pgproxy %s\n%s", p.Name, command, out)
		return nil
	})
}

// wantNoLoss stops the writer, and checks that the leader has all its rows and that its idle session works.
func (s *scenario) wantNoLoss(w *lab.Writer, leader *lab.Member) lab.Account {
	s.t.Helper()
	a, err := w.Account(s.ctx, leader)
	s.must(err)
	if err := a.Check(0); err != nil {
		s.t.Error(err)
	}
	if !a.IdleKept {
		s.t.Error("the idle session has lost its setting or cannot write, want it to be kept")
	}
	return a
}

func (s *scenario) leader(candidates ...*lab.Member) (m *lab.Member) {
	s.t.Helper()
	await.Until(s.t, "there is a leader", func(ctx context.Context) (err error) {
		m, err = lab.Leader(ctx, candidates...)
		return err
	})
	return m
}

// TestFrozenLeader freezes the leader's Patroni while its server keeps running. Each pgproxy knows only the
// URL of that Patroni, and reaches it with TLS, a client certificate and a password.
func TestFrozenLeader(t *testing.T) {
	ca := fake.NewAuthority(t)
	s := start(t, lab.Options{Issue: ca.Issue, CAFile: ca.File, NoLoadBalance: "h3"})
	h1, standbys := s.Members[0], s.Members[1:]
	const hook = `on_event: [{events: [failover], command: [sh, -c, "cat >>events"]}]`
	p := s.pgproxy("main", s.Failover(h1), hook)
	entry := s.pgproxy("entry", "clusters: [{name: shop, "+s.Failover(h1)+"}]", "routes: [{cluster: shop}]", hook)
	writers := []*lab.Writer{s.writer(p), s.writer(entry)}
	s.await(p, "nodes -o json", `"name": "h2"`, `"name": "h3"`, `"weight": 0`)
	s.await(p, "promote h2", "use patronictl switchover")

	open, err := s.Connect(s.ctx, p.Address(), "app")
	s.must(err)
	defer open.Close(s.ctx)
	_, err = open.Exec(s.ctx, "BEGIN; INSERT INTO rows VALUES ('open', 1)")
	s.must(err)

	s.must(h1.Patroni.Signal(syscall.SIGSTOP))
	frozen := time.Now()
	s.await(p, "status", "the Patroni of h1 at https://10.77.0.11:8008 is unreachable")
	leader := s.leader(standbys...)
	if _, err := open.Exec(s.ctx, "COMMIT"); err == nil {
		t.Error("an open transaction has committed on the replaced leader")
	}
	for _, w := range writers {
		s.must(w.Await(s.ctx, frozen, leader))
		if wrote := w.Last(h1).Sub(frozen); wrote > ttl-time.Second {
			t.Errorf("a write on h1 was acknowledged %v after the freeze, when its key may have expired", wrote)
		}
		s.wantNoLoss(w, leader)
	}
	await.Until(s.t, "both hooks have received the failover", func(context.Context) error {
		events, err := s.Read("events")
		if err == nil && strings.Count(events, ": failover from h1 to "+leader.Name) != 2 {
			err = fmt.Errorf("the events are:\n%s", events)
		}
		return err
	})
}
