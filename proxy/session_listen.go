package proxy

import "github.com/pgproxy/pgproxy/proxy/session"

// maxNotifyBacklog is the amount of pending output, in bytes, above which a listening client that does not
// read is disconnected.
const maxNotifyBacklog = 8 << 20

// subscribed implements subscriber.
func (s *clientSession) subscribed(ok bool) {
	s.callCore(func(core *session.Core) { core.ChannelsJoined(ok) })
}

// deliver implements subscriber. It aborts the session if the client's pending output exceeds
// maxNotifyBacklog.
func (s *clientSession) deliver(body []byte) {
	s.callCore(func(core *session.Core) {
		if core.Notify(body); len(s.mu.client.queue) > maxNotifyBacklog {
			s.markOver()
		}
	})
}

// disconnected implements subscriber.
func (s *clientSession) disconnected() { s.callCore((*session.Core).ListensLost) }

// callCore calls f with s.mu held and then writes the session core's output. It does nothing if the session
// is ending.
func (s *clientSession) callCore(f func(*session.Core)) {
	s.locked(func() {
		if s.over() {
			return
		}
		f(s.mu.core)
		s.noteProgress()
		s.flush()
	})
}

func (s *clientSession) listenedDatabase() listenedDatabase {
	return listenedDatabase{name: s.client.Database, oid: s.client.Account.Database}
}
