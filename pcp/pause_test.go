package pcp

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func pause(wait time.Duration) commandFunc {
	return func(ctx context.Context, c *Client) (string, error) { return c.Pause(ctx, wait, 0, ignoreSessions) }
}

func resume(ctx context.Context, c *Client) (string, error) { return c.Resume(ctx) }

// TestPause checks that pause reports running transactions, waits for them on request, and stays in effect
// even if the wait times out.
func TestPause(t *testing.T) {
	f := newFixture(t)
	f.start()
	c := f.client()
	for _, tt := range []struct {
		running   int64 // transactions through h1
		elsewhere int64 // transactions through h2
		give      commandFunc
		want      string // expected text of the result or error
		paused    bool
	}{
		{0, 0, resume, "the cluster was not paused", false},
		{2, 0, pause(0), "paused; 2 transactions are still running on the primary: 2 through h1", true},
		{0, 1, pause(0), " UTC; 1 transaction is still running on the primary: 1 through h2", true},
		{1, 2, pause(time.Millisecond), " UTC, but after 1ms 3 transactions are still running on the primary: 1 through h1, 2 through h2", true},
		{0, 0, pause(0), " UTC; nothing runs on the primary", true},
		{0, 0, resume, "resumed after ", false},
		{0, 0, pause(-time.Second), "invalid wait_seconds -1: must be 0 to 86400", false},
	} {
		f.running.Store(tt.running)
		f.elsewhere.Store(tt.elsewhere)
		got, err := tt.give(t.Context(), c)
		if err != nil {
			got = err.Error()
		}
		if failed := strings.Contains(tt.want, "but after") || strings.Contains(tt.want, "must be 0"); (err != nil) != failed || !strings.Contains(got, tt.want) {
			t.Errorf("%q, %v; want %q", got, err, tt.want)
		}
		if is := f.log.State().Paused != nil; is != tt.paused {
			t.Errorf("%q: paused %t", tt.want, is)
		}
	}
}

// TestPauseWaits checks that pause waits until no transaction runs or another operator resumes.
func TestPauseWaits(t *testing.T) {
	for _, tt := range []struct {
		end  func(*fixture)
		want string
	}{
		{func(f *fixture) { f.running.Store(0); f.elsewhere.Store(0) }, "paused; nothing runs on the primary"},
		{
			func(f *fixture) { f.apply(cluster.Command{Kind: cluster.KindPause, Off: true}) },
			"the pause was ended by another resume command",
		},
	} {
		f := newFixture(t)
		f.running.Store(1)
		f.elsewhere.Store(1)
		f.start()
		c := f.client()
		changed := f.log.Changed()
		ended := make(chan string, 1)
		go func() {
			got, err := c.Pause(t.Context(), time.Hour, 0, ignoreSessions)
			if err != nil {
				got = err.Error()
			}
			ended <- got
		}()
		<-changed
		tt.end(f)
		if got := <-ended; got != tt.want {
			t.Errorf("%q, want %q", got, tt.want)
		}
	}
}

// ignoreSessions is a callback for Pause that ignores the running sessions.
func ignoreSessions([]Session) error { return nil }

// TestPauseAfterItsEnd checks the result if another operator resumes before the pause is confirmed.
func TestPauseAfterItsEnd(t *testing.T) {
	f := newFixture(t)
	epoch := f.apply(cluster.Command{Kind: cluster.KindPause}).Epoch
	f.apply(cluster.Command{Kind: cluster.KindPause, Off: true})
	f.start()
	if _, err := f.server.awaitPause(t.Context(), &request{}, epoch, 0); err == nil || err.Error() != "the pause was ended by another resume command" {
		t.Errorf("got %v", err)
	}
}

// TestPauseNotInForce checks that pause does not succeed while a member has not confirmed it, because that
// member could still start transactions.
func TestPauseNotInForce(t *testing.T) {
	f := newFixture(t)
	f.mu.unpaused = "h2"
	f.start()
	_, err := f.client().Pause(t.Context(), 0, 0, ignoreSessions)
	if want := "paused, but h2 did not confirm the pause within 10s"; err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

// TestPauseBehindAnElection checks that pause waits for members that have not yet reported to a new leader.
func TestPauseBehindAnElection(t *testing.T) {
	f := newFixture(t)
	f.mu.Lock()
	h2 := f.mu.reports["h2"]
	delete(f.mu.reports, "h2")
	f.mu.Unlock()
	f.start()
	if _, late := f.server.otherMembersPause(t.Context(), 0); len(late) != 1 || late[0] != "h2" {
		t.Errorf("without a report of h2: late %q, want h2", late)
	}
	f.mu.Lock()
	f.mu.reports["h2"] = h2
	f.mu.Unlock()
	f.apply(cluster.Command{Kind: cluster.KindPause})
	if _, late := f.server.otherMembersPause(t.Context(), 0); len(late) != 0 {
		t.Errorf("with its report: late %q, want nobody", late)
	}
}
