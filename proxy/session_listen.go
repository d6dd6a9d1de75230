package proxy

import "github.com/pgproxy/pgproxy/proxy/session"

// maxUnread bounds in bytes what waits for a client that listens and does not read.
const maxNotifyBacklog = 8 << 20

// joined implements hearer.
func (s *clientSession) subscribed(ok bool) {
	s.callCore(func(core *session.Core) { core.ChannelsJoined(ok) })
}

// hear implements hearer. A client that does not take what it has asked for is given up.
func (s *clientSession) deliver(body []byte) {
	s.callCore(func(core *session.Core) {
		if core.Notify(body); len(s.mu.client.queue) > maxNotifyBacklog {
			s.markOver()
		}
	})
}

// deafen implements hearer.
func (s *clientSession) disconnected() { s.callCore((*session.Core).ListensLost) }

// hearBy calls the core, unless the session is over.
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
