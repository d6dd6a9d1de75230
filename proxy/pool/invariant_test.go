package pool

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"
)

// op is a step of TestPoolInvariants.
type op struct{ kind, user, name, which int }

// TestPoolInvariants performs random pool operations. After each one it checks that the limits hold, that
// requests are served in order, and that no request waits unnecessarily.
func TestPoolInvariants(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		small := rapid.IntRange(0, 3)
		ops := rapid.SliceOfN(rapid.Custom(func(rt *rapid.T) op {
			return op{rapid.IntRange(0, 9).Draw(rt, "kind"), rapid.IntRange(0, 2).Draw(rt, "user"), rapid.IntRange(0, 1).Draw(rt, "name"), rapid.IntRange(0, 99).Draw(rt, "which")}
		}), 1, 80).Draw(rt, "ops")
		size, limit, most := small.Draw(rt, "size")+1, small.Draw(rt, "limit"), small.Draw(rt, "max")
		var fault error
		synctest.Test(t, func(*testing.T) { fault = playOps(ops, size, limit, most) })
		if fault != nil {
			rt.Fatal(fault)
		}
	})
}

func playOps(ops []op, size, limit, most int) error {
	cfg := transactionPool()
	cfg.Size, cfg.Wait = size, time.Hour
	pp := newPipePools(testSettings(cfg, Limit{User: "u0"}, Limit{MaxConnections: limit}), oneBackend(most))
	var all []*want // in order of arrival
	var before tally
	defer func() {
		pp.shutdown()
		for _, w := range all {
			w.stop()
			synctest.Wait()
			if w.lc != nil {
				w.lc.Close()
			}
		}
	}()
	for i, o := range ops {
		var lent []*want
		for _, w := range all {
			if w.done.Load() && w.lc != nil {
				lent = append(lent, w)
			}
		}
		switch {
		case o.kind < 5:
			want := pp.wantOn
			if o.which%2 == 0 {
				want = pp.enqueueOn
			}
			all = append(all, want(0, app(fmt.Sprint("u", o.user), fmt.Sprint(o.name))))
		case o.kind == 5:
			if w := all; len(w) > 0 {
				w[o.which%len(w)].stop()
			}
		case o.kind == 6:
			cfg.Size, limit = o.which%4+1, o.which%3
			pp.Configure(testSettings(cfg, Limit{User: "u0"}, Limit{MaxConnections: limit}))
		case len(lent) > 0:
			w := lent[o.which%len(lent)]
			if o.kind == 7 {
				w.lc.Close()
			} else {
				pp.Release(w.lc, true)
			}
			w.lc = nil
		}
		synctest.Wait()
		if err := pp.check(all); err != nil {
			return fmt.Errorf("after step %d %+v: %w", i, o, err)
		}
		now := pp.tally()
		if err := now.within(before, cfg.Size, limit, most); err != nil {
			return fmt.Errorf("after step %d %+v: %w", i, o, err)
		}
		before = now
	}
	return nil
}

// tally counts connections.
type tally struct {
	byUser         map[string]int
	limited, total int // connections under the second entry of `limits`, and all connections
}

func (pp *pipePools) tally() tally {
	n := tally{byUser: make(map[string]int)}
	for _, c := range pp.Conns() {
		n.byUser[c.User]++
		n.total++
		if c.User != "u0" {
			n.limited++
		}
	}
	return n
}

// within returns an error if a count exceeds its limit and has not decreased since before.
func (n tally) within(before tally, size, limit, most int) error {
	for user, open := range n.byUser {
		if open > max(size, before.byUser[user]) {
			return fmt.Errorf("%d connections of %s, pool.size %d", open, user, size)
		}
	}
	if limit > 0 && n.limited > max(limit, before.limited) {
		return fmt.Errorf("%d connections, limit %d", n.limited, limit)
	}
	if most > 0 && n.total > most {
		return fmt.Errorf("%d connections, max_connections %d", n.total, most)
	}
	return nil
}

// check verifies the invariants of the pool. No operation may be in progress.
func (pp *pipePools) check(all []*want) error {
	p := pp.Pool
	p.mu.Lock()
	defer p.mu.Unlock()
	bp := p.mu.byName["h1"]
	if bp == nil {
		return nil
	}
	open, byLimit := 0, make([]int, len(p.mu.cfg.Limits))
	for key, up := range bp.users {
		n := 0
		for c := range bp.conns {
			if c.userPool == up {
				n++
			}
		}
		open += n
		if up.limit >= 0 {
			byLimit[up.limit] += n
		}
		if n != up.reserved || up.pending != 0 {
			return fmt.Errorf("%v: %d connections, %d places, %d wait for a login", key, n, up.reserved, up.pending)
		}
		if met := bp.exceededBound(up, 0); met != boundNone && len(up.idle) > 0 {
			return fmt.Errorf("%v: idle connections beyond %s", key, bp.describeBound(up, met))
		}
		if up.waiting.Len() > 0 {
			if met := bp.exceededBound(up, 1); met == boundNone || bp.oldest(up, met) != nil {
				return fmt.Errorf("%v: waits although it could be served", key)
			}
		}
	}
	if open != bp.reserved || !slices.Equal(byLimit, bp.byLimit) || bp.opening != 0 || bp.logins.Len() != 0 {
		return fmt.Errorf("%d open of %d, limits %v of %v, opening %d", open, bp.reserved, byLimit, bp.byLimit, bp.opening)
	}
	waits := make(map[string]bool)
	for _, w := range all {
		switch {
		case !w.done.Load():
			waits[w.user] = true
		case w.err == nil && waits[w.user] && w.lc != nil:
			return fmt.Errorf("%s was served before one who came earlier", w.user)
		case w.err != nil && !errors.Is(w.err, context.Canceled):
			return w.err
		}
	}
	return nil
}

// TestDroppedUserPoolIsNotFound checks that no connection can join a user pool that the limits and expiry no longer see.
func TestDroppedUserPoolIsNotFound(t *testing.T) {
	a, b := User{Name: "a"}, User{Name: "b"}
	bp := &backendPool{users: map[User]*userPool{a: {key: a}, b: {key: b}}}
	for _, key := range []User{a, b, b, a} {
		if up := bp.find(&key); up != bp.users[key] {
			t.Errorf("find(%v) returns the pool of %v", key, up.key)
		}
	}
	if bp.dropUserPool(bp.users[a]); bp.find(&a) != nil {
		t.Errorf("find(%v) returns a pool that was dropped", a)
	}
}
