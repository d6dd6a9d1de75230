package listen

import (
	"log/slog"
	"slices"
	"testing"
)

// noopSubscriber is a subscriber that ignores all calls.
type noopSubscriber struct{ _ byte }

func (*noopSubscriber) Subscribed(bool) {}
func (*noopSubscriber) Deliver([]byte)  {}
func (*noopSubscriber) Disconnected()   {}

// TestLeavingWakesNoListener checks that the end of a session that never listened does not wake the
// sharedListener. While it has no connection, each wakeup would cause another connection attempt.
func TestLeavingWakesNoListener(t *testing.T) {
	ls := NewHub(nil, nil, nil, nil, slog.New(slog.DiscardHandler))
	of := Database{Name: "app"}
	listens := &noopSubscriber{}
	ls.Set(listens, of, []string{"a"}, "UTF8", true)
	wake := ls.mu.byDatabase[of].wake
	<-wake
	if ls.Set(&noopSubscriber{}, of, nil, "", false); len(wake) > 0 {
		t.Error("one who has never listened wakes the listener")
	}
	if ls.Set(listens, of, nil, "", false); len(wake) == 0 {
		t.Error("the listener does not learn that nobody listens any more")
	}
}

// recordingSubscriber records the calls of subscribed and disconnected.
type recordingSubscriber struct{ calls []string }

func (h *recordingSubscriber) Subscribed(ok bool) {
	h.calls = append(h.calls, map[bool]string{true: "joined", false: "refused"}[ok])
}
func (*recordingSubscriber) Deliver([]byte)  {}
func (h *recordingSubscriber) Disconnected() { h.calls = append(h.calls, "deafened") }

// TestRefusedListensAnew checks that a rejected subscriber has no channels, even after a call of set that
// waits for no confirmation. Its next LISTEN must cover all its channels.
func TestRefusedListensAnew(t *testing.T) {
	ls := NewHub(nil, nil, nil, nil, slog.New(slog.DiscardHandler))
	of, conn, h := Database{Name: "app"}, &Conn{encoding: "UTF8"}, &recordingSubscriber{}
	ls.Set(h, of, []string{"a"}, "UTF8", true)
	l := ls.mu.byDatabase[of]
	l.failPending()
	ls.Set(h, of, []string{"a"}, "UTF8", false) // as after an UNLISTEN of another channel
	ls.Set(h, of, []string{"a", "c"}, "UTF8", true)
	want := []string{`LISTEN "a";LISTEN "c";` + listenComment}
	if got := l.nextRequests(conn); !slices.Equal(got, want) {
		t.Errorf("the connection gets %q, want %q", got, want)
	}
	if err := l.handleResponse(true); err != nil || !slices.Equal(h.calls, []string{"refused", "joined"}) {
		t.Errorf("the session was told %q, %v", h.calls, err)
	}
}

// TestLostWhileJoining checks that a subscriber that is waiting for another LISTEN when the connection is
// lost is notified once and removed completely.
func TestLostWhileJoining(t *testing.T) {
	ls := NewHub(nil, nil, nil, nil, slog.New(slog.DiscardHandler))
	of, conn, h := Database{Name: "app"}, &Conn{encoding: "UTF8"}, &recordingSubscriber{}
	ls.Set(h, of, []string{"a"}, "UTF8", true)
	l := ls.mu.byDatabase[of]
	l.nextRequests(conn)
	if err := l.handleResponse(true); err != nil {
		t.Fatal(err)
	}
	ls.Set(h, of, []string{"b"}, "UTF8", true)
	l.nextRequests(conn)
	if l.connectionLost(false); !slices.Equal(h.calls, []string{"joined", "deafened"}) {
		t.Errorf("the session was told %q", h.calls)
	}
	if !l.unused() || len(l.requests)+len(l.sent) > 0 {
		t.Errorf("left: %v, %v", l.requests, l.sent)
	}
}
