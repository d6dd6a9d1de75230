package proxy

import "github.com/pgproxy/pgproxy/proxy/core"

// maxNotifyBacklog is the amount of pending output, in bytes, above which a listening client that does not
// read is disconnected.
const maxNotifyBacklog = 8 << 20

// Subscribed implements listen.Subscriber.
func (s *clientSession) Subscribed(ok bool) {
	s.callCore(func(machine *core.Core) { machine.ChannelsJoined(ok) })
}

// Deliver implements listen.Subscriber. It aborts the session if the client's pending output exceeds
// maxNotifyBacklog.
func (s *clientSession) Deliver(body []byte) {
	s.callCore(func(machine *core.Core) {
		if machine.Notify(body); len(s.mu.client.queue) > maxNotifyBacklog {
			s.markOver()
		}
	})
}

// Disconnected implements listen.Subscriber.
func (s *clientSession) Disconnected() { s.callCore((*core.Core).ListensLost) }

// callCore calls f with s.mu held and then writes the session core's output. It does nothing if the session
// is ending.
func (s *clientSession) callCore(f func(*core.Core)) {
	s.locked(func() {
		if s.over() {
			return
		}
		f(s.mu.core)
		s.noteProgress()
		s.flush()
	})
}
