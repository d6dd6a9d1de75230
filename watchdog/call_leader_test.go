package watchdog

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TestCommandAfterLossOfLeader sends commands through a member that still names the lost leader.
func TestCommandAfterLossOfLeader(t *testing.T) {
	for how, lose := range map[string]func(*member){
		"crash":   func(m *member) { _ = m.stop() },
		"silence": (*member).cutOff,
	} {
		for verb, send := range map[string]func(ctx context.Context, through, old *member) error{
			"propose": func(ctx context.Context, m, _ *member) error { _, err := m.Propose(ctx, configure("x")); return err },
			"remove":  func(ctx context.Context, m, old *member) error { return m.Remove(ctx, old.name) },
		} {
			t.Run(how+"/"+verb, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					g, old := newLeased(t)
					follower := g.followers(old)[0]
					follower.caller.close()
					lose(old)
					if err := send(t.Context(), follower, old); err != nil {
						t.Errorf("got %v, want the next leader to carry out the command", err)
					}
				})
			})
		}
	}
}

// TestCommandBeforeSlowElection checks the error of a command that cannot wait for the election, and follows its advice.
func TestCommandBeforeSlowElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		g.cfg.Heartbeat, g.cfg.Lease = 4*time.Second, 20*time.Second
		old := g.lease()
		follower := g.followers(old)[0]
		follower.caller.close()
		old.cutOff()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := follower.Propose(ctx, configure("x"))
		if !errors.Is(err, ErrNoLeader) || errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "repeat the command") {
			t.Errorf("got %v, want ErrNoLeader, and no timeout with an unknown outcome", err)
		}
		g.next(old)
		follower.propose(configure("x"))
	})
}

// TestSentCommandIsNotRepeated checks that the next leader does not get a command that the lost one may have received.
func TestSentCommandIsNotRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, old := newLeased(t)
		follower := g.followers(old)[0]
		before := follower.propose(configure("x")) // leaves an open connection
		synctest.Wait()
		old.cutOff()
		if _, err := follower.Propose(t.Context(), configure("y")); err == nil || errors.Is(err, ErrNoLeader) {
			t.Errorf("got %v, want an error that leaves the outcome open", err)
		}
		if got := g.next(old).State().Epoch; got != before.Epoch {
			t.Errorf("the next leader has the epoch %d, want %d", got, before.Epoch)
		}
	})
}

// TestConfirmEndsWithItsLeader checks that an agent does not wait a whole long lease for a lost leader.
func TestConfirmEndsWithItsLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		g.cfg.Lease = 40 * time.Second
		old := g.lease()
		old.cutOff()
		began := time.Now()
		err := g.followers(old)[0].Confirm(t.Context(), Check{Idle: true})
		if took, want := time.Since(began), g.cfg.timers().Election(); err == nil || took > want {
			t.Errorf("got %v after %v, want an error within %v", err, took, want)
		}
	})
}
