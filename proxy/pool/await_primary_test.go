package pool

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// holdTest runs test in a synctest bubble, with a running pool for a cluster of two servers.
func holdTest(t *testing.T, change func(cfg *Config, hold *HoldConfig), test func(pp *pipePools)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		cfg, hold := transactionPool(), DefaultHold()
		cfg.Size = 100
		change(&cfg, &hold)
		settings := testSettings(cfg)
		settings.Hold = hold
		pp := newPipePools(settings, testState("h:1", "h:2"))
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			pp.Run(ctx)
		}()
		synctest.Wait()
		test(pp)
		stop()
		<-ended
	})
}

// served concatenates the user names of the requests that have succeeded, in order of arrival.
func served(all []*want) string {
	var b strings.Builder
	synctest.Wait()
	for _, w := range all {
		if w.done.Load() && w.err == nil {
			b.WriteString(w.user)
		}
	}
	return b.String()
}

// loginsBegun returns the users whose logins have started, with each consecutive pair sorted alphabetically.
func (pp *pipePools) loginsBegun() string {
	pp.mu.Lock()
	users := slices.Clone(pp.mu.users)
	pp.mu.Unlock()
	for pair := range slices.Chunk(users, 2) {
		slices.Sort(pair)
	}
	return strings.Join(users, "")
}

func TestServedInTheOrderInWhichTheyBeganToWait(t *testing.T) {
	holdTest(t, func(cfg *Config, _ *HoldConfig) { cfg.Connects = 2 }, func(pp *pipePools) {
		gate := make(chan struct{})
		pp.set(func() { pp.mu.gate = gate })
		var all []*want
		want := func(users string) {
			for _, u := range users {
				all = append(all, pp.wantPrimary(string(u)))
			}
		}
		want("abc") // a and b start logins on the old primary, which will fail
		pp.stage.begin(cluster.PhasePromote)
		want("de")
		if n := pp.AwaitingPrimary(); n != 5 {
			t.Errorf("%d wait for a primary, want 5", n)
		}
		pp.stage.adopt("h2", 2)
		want("f")
		if got := pp.loginsBegun(); got != "abab" {
			t.Errorf("logins of %s, want two at once, and again those who came first", got)
		}
		if n := pp.AwaitingPrimary(); n != 0 {
			t.Errorf("%d wait for a primary although there is one", n)
		}
		for i, login := range []string{"ab", "abcd", "abcdef"} {
			if got := pp.loginsBegun(); got != "ab"+login {
				t.Errorf("logins of %s, want ab%s", got, login)
			}
			if i > 0 {
				if got := served(all); got != login[:2*i] {
					t.Errorf("%s served, want %s", got, login[:2*i])
				}
			}
			gate <- struct{}{}
			gate <- struct{}{}
			synctest.Wait()
		}
		for _, w := range all {
			if w.err != nil || w.lc.Backend != "h2" {
				t.Fatalf("%s: %v", w.user, w.err)
			}
			pp.Release(w.lc, true)
		}
	})
}

func TestHoldIsBounded(t *testing.T) {
	holdTest(t, func(cfg *Config, hold *HoldConfig) {
		cfg.Wait, hold.Timeout, hold.MaxClients = 4*time.Second, 10*time.Second, 2
	}, func(pp *pipePools) {
		pp.stage.begin(cluster.PhasePromote)
		a := pp.wantPrimary("a")
		advance(3 * time.Second)
		b := pp.wantPrimary("b")
		c := pp.wantPrimary("c")
		if r, ok := errors.AsType[*pgwire.Error](c.err); !ok || r.Code != "57P03" ||
			r.Message != "pgproxy: no primary, and too many clients are already waiting for one (hold.max_clients 2)" {
			t.Errorf("beyond hold.max_clients: %v", c.err)
		}
		for i, w := range []*want{a, b} {
			if w.done.Load() {
				t.Errorf("early: %v", w.err)
			}
			advance(7*time.Second - time.Duration(4*i)*time.Second)
			if r, ok := errors.AsType[*pgwire.Error](w.err); !ok || r.Code != "57P03" || r.Message != "pgproxy: no primary within 10s" {
				t.Errorf("%s: %v", w.user, w.err)
			}
		}
		if n := pp.AwaitingPrimary(); n != 0 {
			t.Errorf("%d wait for a primary", n)
		}
	})
}

// TestWaitForAPrimaryThenForAConnection checks that the time spent waiting for a primary does not count
// against pool.wait.
func TestWaitForAPrimaryThenForAConnection(t *testing.T) {
	holdTest(t, func(cfg *Config, hold *HoldConfig) {
		cfg.Wait, hold.Timeout, cfg.Size = 4*time.Second, 10*time.Second, 1
	}, func(pp *pipePools) {
		pp.stage.begin(cluster.PhasePromote)
		a, b := pp.wantPrimary("u"), pp.wantPrimary("u")
		advance(9 * time.Second)
		pp.stage.adopt("h2", 2)
		synctest.Wait()
		if !a.done.Load() || b.done.Load() {
			t.Fatal("the order was not kept")
		}
		advance(4*time.Second - 1)
		if b.done.Load() {
			t.Fatalf("early: %v", b.err)
		}
		advance(time.Nanosecond)
		if r, ok := errors.AsType[*pgwire.Error](b.err); !ok || r.Code != "53300" {
			t.Errorf("error %v", b.err)
		}
		a.lc.Close()
	})
}

// TestBackoffOfThePrimary checks that only one session at a time tries to log in on a primary that is not
// accepting logins.
func TestBackoffOfThePrimary(t *testing.T) {
	for name, fail := range map[string]error{
		"refused":  fmt.Errorf("connect: %w", timeoutError{syscall.ECONNREFUSED}),
		"starting": &pgwire.ServerError{Code: "57P03", Message: "the database system is starting up"},
	} {
		t.Run(name, func(t *testing.T) {
			holdTest(t, func(cfg *Config, _ *HoldConfig) { cfg.Connects = 4 }, func(pp *pipePools) {
				pp.set(func() { pp.mu.fail = fail })
				var all []*want
				for _, u := range "abcdefgh" {
					all = append(all, pp.wantPrimary(string(u)))
				}
				if got := pp.loginsBegun(); got != "a" {
					t.Errorf("logins of %s, want only the first one's", got)
				}
				advance(RetryPrimary*3 + RetryPrimary/2)
				if got := pp.loginsBegun(); got != "aaaa" {
					t.Errorf("logins of %s, want one each %v", got, RetryPrimary)
				}
				if plain := pp.wantOn(0, testRequest("p")); plain.err == nil || !MayRetry(plain.err) {
					t.Errorf("a new session: %v", plain.err)
				}
				if n := pp.AwaitingPrimary(); n != 8 {
					t.Errorf("%d wait for a primary, want 8", n)
				}
				pp.set(func() { pp.mu.fail = nil })
				pp.stage.change(func(*cluster.State) {})
				if got := served(all); got != "abcdefgh" {
					t.Errorf("served %s", got)
				}
				if got := pp.loginsBegun(); got[:5] != "aaaaa" || pp.mu.most > 4 {
					t.Errorf("logins of %s, %d at once", got, pp.mu.most)
				}
				for _, w := range all {
					w.lc.Close()
				}
			})
		})
	}
}

func TestBackoffEndsTheWaitLikeNoPrimary(t *testing.T) {
	holdTest(t, func(cfg *Config, hold *HoldConfig) {
		cfg.Wait, hold.Timeout = time.Second, 10*time.Second
	}, func(pp *pipePools) {
		pp.set(func() { pp.mu.fail = &pgwire.ServerError{Code: "57P03"} })
		a, b := pp.wantPrimary("a"), pp.wantPrimary("b")
		advance(10 * time.Second)
		for _, w := range []*want{a, b} {
			if r, ok := errors.AsType[*pgwire.Error](w.err); !ok || r.Message != "pgproxy: no primary within 10s" {
				t.Errorf("%s: %v", w.user, w.err)
			}
		}
	})
}

// timeoutError is a net.Error.
type timeoutError struct{ error }

func (timeoutError) Timeout() bool   { return false }
func (timeoutError) Temporary() bool { return true }

// TestCloseIdleLeavesThoseWhoWait checks that CloseIdle does not affect waiters. It is called after DDL
// changes the settings of a role.
func TestCloseIdleLeavesThoseWhoWait(t *testing.T) {
	holdTest(t, func(cfg *Config, _ *HoldConfig) { cfg.Size = 1 }, func(pp *pipePools) {
		first := pp.wantPrimary("u")
		second, third := pp.wantPrimary("u"), pp.wantOn(0, testRequest("u"))
		pp.CloseIdle("h1")
		synctest.Wait()
		if second.done.Load() || third.done.Load() {
			t.Fatalf("served or refused: %v, %v", second.err, third.err)
		}
		gate := make(chan struct{})
		pp.set(func() { pp.mu.gate = gate })
		pp.Release(first.lc, true)
		synctest.Wait()
		pp.CloseIdle("h1") // while the second request is logging in
		pp.set(func() { pp.mu.gate = nil })
		close(gate)
		synctest.Wait()
		if !second.done.Load() || second.err != nil || pp.mu.logins != 3 {
			t.Fatalf("%v after %d logins, want a third one", second.err, pp.mu.logins)
		}
		pp.Release(second.lc, true)
		synctest.Wait()
		if !third.done.Load() || third.err != nil || third.lc.ID != second.lc.ID {
			t.Errorf("the last one: %v", third.err)
		}
		third.lc.Close()
	})
}

func (pp *pipePools) wantFirst(user string) *want {
	r := testRequest(user)
	return pp.ask(r, func(ctx context.Context) (*LeasedConn, error) { return pp.AcquirePrimaryFirst(ctx, r) })
}

// TestPauseLetsLoginsThrough checks that an operator's pause blocks statements but not logins. A login is
// served immediately, when a connection becomes free, or when the primary returns. A switchover blocks both.
func TestPauseLetsLoginsThrough(t *testing.T) {
	holdTest(t, func(cfg *Config, _ *HoldConfig) { cfg.Size = 1 }, func(pp *pipePools) {
		pause := func(since *cluster.Pause) { pp.stage.change(func(s *cluster.State) { s.Paused = since }) }
		drain := func(o *cluster.Operation) { pp.stage.change(func(s *cluster.State) { s.Operation = o }) }
		running := pp.wantPrimary("u")
		all := []*want{pp.wantPrimary("u")}
		pause(&cluster.Pause{})
		check := func(when, want string) {
			t.Helper()
			if got := served(all); got != want {
				t.Errorf("%s: served %q, want %q", when, got, want)
			}
		}
		all = append(all, pp.wantFirst("a"), pp.wantFirst("u"), pp.wantPrimary("b"))
		check("paused", "a")
		pp.Release(running.lc, true)
		check("with a free connection", "au")
		pp.Release(all[2].lc, true)
		pp.Release(all[1].lc, true)

		drain(&cluster.Operation{ID: 1, Kind: cluster.Switchover, Phase: cluster.PhaseDrain, Old: "h1"})
		all = append(all, pp.wantFirst("c"))
		begun := pp.mu.logins
		plain := pp.ask(testRequest("d"), func(ctx context.Context) (*LeasedConn, error) {
			return pp.AcquireFirst(ctx, pp.backend(0), testRequest("d"))
		})
		if !errors.Is(plain.err, errDraining) || pp.mu.logins != begun {
			t.Errorf("a login on a primary that is being replaced: %v, %d connections opened", plain.err, pp.mu.logins-begun)
		}
		check("while a switchover drains", "au")
		pp.stage.begin(cluster.PhasePromote)
		all = append(all, pp.wantFirst("d"))
		check("without a primary", "au")
		pp.stage.adopt("h2", 2)
		check("with the next primary", "aucd")
		if n := pp.AwaitingPrimary(); n != 2 {
			t.Errorf("%d wait, want those who want to run something", n)
		}
		pp.Release(all[4].lc, true)
		pause(nil)
		check("resumed", "uaubcd")
		for _, w := range all {
			if w.lc.Backend == "h2" && w.user != "c" {
				w.lc.Close()
			}
		}
	})
}
