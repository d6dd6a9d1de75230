package session

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/internal/sqlquote"
)

// In transaction mode a session that listens keeps no connection: one connection of the driver listens for all clients of a
// database, and notifies them.
//
//  1. LISTEN and UNLISTEN run on the session's own connection, so that the answers are PostgreSQL's. The reset behind them
//     ends what that listens to.
//  2. The answer to a LISTEN ends when the shared connection listens, too, also inside of a transaction. So nothing is missed
//     from its commit on.
//  3. Notifications wait for the end of a transaction. The answer to one that may have notified ends when the shared
//     connection has brought all that was committed before: so the client has its own notifications by then.
//
// What the shared connection cannot listen to the client hears by the session's own one, which the session keeps then
// (pinListen): channels of which the name is not known, those of a function's LISTEN, and all where there is no shared
// connection.

// listens is what the shared connection does for the session.
type listenState struct {
	shared         []string // the channels that it listens to for the session
	wanted         []string // those that it is to listen to
	changed        bool     // the driver was not told of wanted yet, or is to answer
	requested      bool     // the same, as it was when the core has settled
	joining        bool     // the session waits for the driver's answer
	mayNotify      bool     // the client may have notified since its last transaction
	deferredStatus byte     // transaction status of the ReadyForQuery that waits; 0: none does
	lost           bool     // notifications are lost, so that the session is to end
	pending        [][]byte // notifications that wait for the end of a transaction, oldest first
	size           int      // of them in bytes
}

const (
	// maxPendingNotifications bounds in bytes what waits for the end of a session's transaction.
	maxPendingNotifications = 8 << 20
	// allChannels is the name in UNLISTEN *.
	allChannels = "*"
)

// brings reports that the shared connection notifies the client of that channel, or is about to.
func (l *listenState) delivers(channel string) bool {
	return slices.Contains(l.shared, channel) || l.joining && slices.Contains(l.wanted, channel)
}

// want is called with the channels that the shared connection is to listen to. ended: no transaction is open.
func (l *listenState) want(channels []string, ended bool) {
	if !slices.Equal(channels, l.wanted) {
		l.joining = len(Without(channels, l.wanted)) > 0
		l.wanted, l.changed = channels, true
		l.shared = Without(l.shared, Without(l.shared, channels))
	}
	if ended && l.mayNotify {
		if l.mayNotify = false; len(l.shared) > 0 {
			l.joining, l.changed = true, true
		}
	}
}

// settle has the driver asked if there is something to ask.
func (l *listenState) settle() {
	if l.requested || l.changed {
		l.requested, l.changed = l.changed, false
	}
}

// joined is called when the driver has answered.
func (l *listenState) joined(ok bool) {
	l.joining = false
	if l.shared = nil; ok {
		l.shared = slices.Clone(l.wanted)
	}
}

// add takes a notification, which waits until take. It returns false if too much waits.
func (l *listenState) add(body []byte) bool {
	l.pending = append(l.pending, body)
	l.size += len(body)
	return l.size <= maxPendingNotifications
}

// take returns the notifications that have waited, as messages for a client that listens to these channels.
func (l *listenState) take(channels []string) (messages []byte) {
	for _, body := range l.pending {
		if slices.Contains(channels, channelOf(body)) {
			messages = pgwire.AppendMessage(messages, pgwire.NotificationResponse, body)
		}
	}
	l.pending, l.size = nil, 0
	return messages
}

// listensShared reports that the shared connection listens for the session.
func (c *Core) listensShared() bool { return len(c.rare.listens.shared) > 0 }

// deferReady is called when the client is about to get a ReadyForQuery. It returns true if that waits for the shared
// connection.
func (c *Core) deferReady(slot Slot) bool {
	channels := c.settings.wantedChannels()
	if c.rare == noRareState && len(channels) == 0 {
		return false
	}
	l := &c.writableRare().listens
	if slot == Primary && c.phase == sessionOpen && !l.lost {
		l.want(channels, !c.InTransaction())
		c.listenOnOwnConn()
		if l.joining {
			l.deferredStatus = c.exchange.conn(Primary).tx
			return true
		}
	}
	c.sendNotifications()
	return false
}

// ChannelsJoined tells the core that the shared connection listens to what the session wants, and has brought all that was
// notified before. ok is false if it cannot listen: then it does not listen for this session at all.
func (c *Core) ChannelsJoined(ok bool) {
	l := &c.rare.listens
	if !l.joining || c.phase == sessionClosed {
		return
	}
	if l.joined(ok); ok {
		c.settings.clearOwnListen()
		c.settings.recheck(pinListen)
	} else {
		c.settings.requireOwnListen()
		c.settings.pin(pinListen)
		c.listenOnOwnConn()
	}
	c.flushListens()
}

// ListensLost tells the core that notifications are lost. The session ends, but has the answer to what is under way first.
func (c *Core) ListensLost() {
	if l := &c.rare.listens; c.phase != sessionClosed && (c.listensShared() || l.joining) {
		l.lost, l.joining = true, false
		c.flushListens()
	}
}

// tendListens gives the client what had to wait: for the shared connection, or for the end of a transaction.
func (c *Core) flushListens() {
	l := &c.rare.listens
	if ready := l.deferredStatus; ready != 0 && !l.joining {
		l.deferredStatus = 0
		c.sendNotifications()
		c.exchange.toClient(None, pgwire.AppendReadyForQuery(nil, ready))
	}
	if l.deferredStatus != 0 || c.exchange.busy() != None {
		return
	}
	if c.sendNotifications(); l.lost && c.phase == sessionOpen && !c.InTransaction() {
		c.End(pinListen.lostError())
	}
}

// Notify gives the core the body of a NotificationResponse of the shared connection.
func (c *Core) Notify(body []byte) {
	l := &c.rare.listens
	if c.phase == sessionClosed || !slices.Contains(l.shared, channelOf(body)) {
		return
	}
	if !l.add(c.exchange.withReportedPID(body)) {
		c.End(tooManyNotifications())
		return
	}
	c.flushListens()
}

// asOwn returns a copy of the body of a NotificationResponse. One of the session itself has the process id that the client
// knows.
func (x *exchange) withReportedPID(body []byte) []byte {
	body = bytes.Clone(body)
	if p := x.server[Primary]; p.attached() && x.reportedPID != 0 && len(body) >= 4 && binary.BigEndian.Uint32(body) == p.pid {
		binary.BigEndian.PutUint32(body, x.reportedPID)
	}
	return body
}

// sendPending gives the client the notifications that have waited, unless a transaction is open.
func (c *Core) sendNotifications() {
	if l := &c.rare.listens; len(l.pending) > 0 && !c.InTransaction() {
		c.exchange.toClient(None, l.take(c.settings.committedChannels()))
		c.router.noteNotification()
	}
}

// listenAlone has the session's own connection listen to all channels if the shared one does not, or if the last one was
// lost. It asks for a connection although the client has sent nothing.
func (c *Core) listenOnOwnConn() {
	p, channels := c.exchange.conn(Primary), c.settings.committedChannels()
	switch {
	case !c.settings.ownListenRequired() || c.phase == sessionClosed || p.attached() && p.tx != pgwire.TxIdle:
	case len(channels) == 0: // the transaction that was to listen is undone
		c.settings.clearOwnListen()
		c.settings.recheck(pinListen)
	case p.attached():
		c.settings.clearOwnListen()
		p.injectQuery(listenTo(channels), purposeNone)
		p.markDirty(connResettable)
		c.settings.pin(pinListen)
	case c.router.requestedSlot() == None:
		c.router.requestConn(Primary)
	}
}

// channelOf returns the channel in the body of a NotificationResponse.
func channelOf(body []byte) string {
	name, _, _ := pgwire.CString(body[min(4, len(body)):])
	return string(name)
}

// tooManyNotifications is the error for a session whose transaction does not end while notifications come.
func tooManyNotifications() []byte {
	return pgwire.AppendError(nil, pgwire.SeverityFatal, pgerrcode.ConfigurationLimitExceeded,
		"pgproxy: terminating connection: more than 8 MB of notifications wait for the end of its transaction", "", "")
}

// asksChannels reports a text that may call pg_listening_channels. The server's answer is about the connection, so that this
// listens before.
func queriesChannels(sql []byte) bool {
	return bytes.Contains(bytes.ToLower(sql), []byte("listening_channels"))
}

// listenTo returns the statements that listen to these channels.
func listenTo(channels []string) string { return ForChannels("LISTEN", channels) }

// ForChannels returns one statement for each channel, LISTEN or UNLISTEN.
func ForChannels(command string, channels []string) string {
	var sql strings.Builder
	for _, name := range channels {
		sql.WriteString(command + ` "` + strings.ReplaceAll(name, `"`, `""`) + `";`)
	}
	return sql.String()
}

// unsharedOnly changes queryPins so that it does not ask for the channels of the shared connection.
func (l *listenState) excludeShared(sql string) string {
	if len(l.shared) == 0 {
		return sql
	}
	names := make([]string, len(l.shared))
	for i, name := range l.shared {
		names[i] = sqlquote.ASCIILiteral(name)
	}
	const all = "pg_catalog.pg_listening_channels()"
	return strings.Replace(sql, all, all+" AS c WHERE c OPERATOR(pg_catalog.<>) ALL (ARRAY["+strings.Join(names, ", ")+"])", 1)
}

// mayNotify reports a message that may run NOTIFY.
func (m *message) mayNotify() bool {
	switch m.typ {
	case pgwire.Query, pgwire.Execute, pgwire.FunctionCall:
		return m.verdict == nil || !m.verdict.Read && !needsNoData(m.verdict)
	}
	return false
}

// defers reports that a ReadyForQuery waits for the shared connection.
func (l *listenState) defersReady() bool { return l.deferredStatus != 0 }

// noteNotify notes that the client may have notified.
func (l *listenState) noteNotify() { l.mayNotify = true }
