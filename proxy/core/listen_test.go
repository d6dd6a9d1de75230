package core

import (
	"strings"
	"testing"
)

// TestLongNotificationWaitsWhole checks that a long notification is handled as a whole when it arrives in
// pieces. A payload of 7999 bytes can double in size in the client's encoding.
func TestLongNotificationWaitsWhole(t *testing.T) {
	p := newPlay(t)
	p.core.Begin(Start{Statements: NewStatements(), MaxStatements: 10, SharesListens: true})
	p.unread = clientMessage(t, "Q LISTEN a")
	p.client()
	p.core.Attach(Primary, Attachment{Backend: "h1", ID: 1, Fresh: true})
	p.client()
	p.server(Primary, append(serverMessage(t, "C LISTEN"), serverMessage(t, "Z I")...))
	p.core.ChannelsJoined(false)
	p.take(nil)
	payload := strings.Repeat("é", 7999)
	long := serverMessage(t, "A 7 a "+payload)
	p.server(Primary, long[:len(long)-1000])
	p.server(Primary, long[len(long)-1000:])
	if got := p.got[None].String(); !strings.Contains(got, payload+"\x00") {
		t.Errorf("the client has %d bytes and not all of the notification", len(got))
	}
}

// TestListensWait checks that notifications are held until take is called, and that those for other channels
// are dropped.
func TestListensWait(t *testing.T) {
	l := &listenState{}
	l.want([]string{"news"}, true)
	if !l.joining || l.delivers("gossip") || !l.delivers("news") {
		t.Errorf("the shared connection is to listen to %q", l.wanted)
	}
	l.joined(true)
	l.add([]byte("\x00\x00\x00\x01news\x00hello\x00"))
	l.add([]byte("\x00\x00\x00\x01gossip\x00psst\x00"))
	if got := decode(l.take([]string{"news"}, 0), true); len(got) != 1 || got[0] != "A 1 news hello" {
		t.Errorf("the client gets %q", got)
	}
	if l.add(make([]byte, maxPendingNotifications+1)) {
		t.Error("any number of notifications may wait")
	}
}
