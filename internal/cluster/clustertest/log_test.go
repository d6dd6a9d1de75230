package clustertest

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestLogIsSerial checks that only one of several proposals for the same epoch succeeds, and that a caller
// that calls Changed before State misses no change.
func TestLogIsSerial(t *testing.T) {
	l := NewLog(cluster.State{})
	if _, err := l.Propose(t.Context(), cluster.Command{Kind: cluster.KindConfigure, Backends: []cluster.Spec{{Name: "a", Address: "x"}}}); err != nil {
		t.Fatal(err)
	}
	const last = 200
	var watcher, proposers sync.WaitGroup
	watcher.Go(func() {
		var seen uint64
		for seen < last {
			changed := l.Changed()
			s := l.State()
			if s.Epoch < seen {
				t.Errorf("epoch %d after %d", s.Epoch, seen)
			}
			seen = s.Epoch
			if seen < last {
				<-changed
			}
		}
	})
	for range 4 {
		proposers.Go(func() {
			for {
				s := l.State()
				if s.Epoch == last {
					return
				}
				c := cluster.Command{Kind: cluster.KindSetStatus, Backend: "a", Expect: s.Epoch, Status: cluster.StatusUp}
				if s.Backends[0].Status == cluster.StatusUp {
					c.Status = cluster.StatusDown
				}
				next, err := l.Propose(t.Context(), c)
				if err == nil && next.Epoch != s.Epoch+1 {
					t.Errorf("epoch %d after %d", next.Epoch, s.Epoch)
				}
				if err != nil && !errors.Is(err, cluster.ErrEpoch) {
					t.Error(err)
				}
			}
		})
	}
	proposers.Wait()
	watcher.Wait()
}

func TestLogPropose(t *testing.T) {
	l := NewLog(cluster.State{})
	changed := l.Changed()
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := l.Propose(ended, cluster.Command{Kind: cluster.KindClearPrimary}); !errors.Is(err, context.Canceled) {
		t.Errorf("after the end of its context: %v", err)
	}
	if _, err := l.Propose(t.Context(), cluster.Command{Kind: cluster.KindClearPrimary}); err != nil {
		t.Errorf("a command that changes nothing: %v", err)
	}
	if _, err := l.Propose(t.Context(), cluster.Command{Kind: cluster.KindDetach, Backend: "ghost"}); err == nil {
		t.Error("a backend that does not exist was detached")
	}
	select {
	case <-changed:
		t.Error("nothing has changed, but watchers were told so")
	default:
	}
	if _, err := l.Propose(t.Context(), cluster.Command{Kind: cluster.KindConfigure, Backends: []cluster.Spec{{Name: "a", Address: "x"}}}); err != nil {
		t.Fatal(err)
	}
	<-changed
	if l.State().Epoch != 1 {
		t.Errorf("epoch %d, want 1", l.State().Epoch)
	}
}
