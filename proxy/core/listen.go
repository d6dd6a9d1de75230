package core

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/lb"
)

// In transaction mode, LISTEN does not pin a session. Instead, the proxy keeps one shared LISTEN connection
// per database and passes its notifications to the clients.
//
//  1. LISTEN and UNLISTEN also run on the session's own connection, so that the responses come from
//     PostgreSQL. The reset that follows stops that connection from listening.
//  2. The ReadyForQuery after a LISTEN is delayed until the shared connection is listening, even inside a
//     transaction. No notification is therefore missed after the commit.
//  3. Notifications are held until the client's transaction ends. If a transaction may have run NOTIFY, its
//     final ReadyForQuery is delayed until the shared connection has delivered all notifications committed
//     before then. The client thus receives its own notifications first.
//  4. After an UNLISTEN outside a transaction block, the ReadyForQuery is delayed in the same way, and the session
//     leaves the channel only then. The client thus receives the notifications committed before its UNLISTEN.
//
// If the shared connection cannot listen on a channel, the session listens on its own connection and is
// pinned to it (pinListen). This applies to channels whose names are unknown, to LISTEN run inside a
// function, and to all channels if there is no shared connection.

// listenState tracks a session's use of the shared LISTEN connection.
type listenState struct {
	shared  []string // channels on which the shared connection listens for the session
	wanted  []string // channels on which the shared connection should listen
	leaving []string // channels in wanted that the session leaves when the proxy confirms them (rule 4)
	inBlock bool     // the last ReadyForQuery was inside a transaction block
	// changed is true if the core must report the wanted channels to the proxy. Either they have changed, or
	// the session needs the proxy's confirmation (ChannelsJoined) that earlier notifications were delivered.
	changed bool
	// requested is true while Core.Requests reports the wanted channels to the proxy, from one Settle to the
	// next.
	requested      bool
	joining        bool     // the session is waiting for the proxy to confirm the wanted channels
	mayNotify      bool     // the transaction may have run NOTIFY, and its notifications may be on their way
	deferredStatus byte     // transaction status of the delayed ReadyForQuery; 0 if none is delayed
	lost           bool     // notifications were lost, so the session must end
	pending        [][]byte // notifications held until the transaction ends, oldest first
	size           int      // total size of pending, in bytes
}

const (
	// maxPendingNotifications limits the total size, in bytes, of the notifications held until a session's
	// transaction ends.
	maxPendingNotifications = 8 << 20
	// allChannels is the channel name that represents UNLISTEN *.
	allChannels = "*"
)

// delivers reports whether the shared connection delivers the channel's notifications to this session, or is
// about to.
func (l *listenState) delivers(channel string) bool {
	return slices.Contains(l.shared, channel) || l.joining && slices.Contains(l.wanted, channel)
}

// want sets the channels on which the shared connection should listen. ended is true if no transaction is
// open.
func (l *listenState) want(channels []string, ended bool) {
	// The core looks for NOTIFY only while the session listens, so it may have missed one before the first LISTEN.
	l.mayNotify = l.mayNotify || !ended && len(l.wanted) == 0 && len(channels) > 0
	if ended && !l.inBlock && !slices.Equal(channels, l.shared) {
		l.leaving = Without(l.shared, channels)
		channels = append(channels, l.leaving...)
	}
	if !slices.Equal(channels, l.wanted) {
		l.joining = len(Without(channels, l.wanted)) > 0
		l.wanted, l.changed = channels, true
		l.shared = Without(l.shared, Without(l.shared, channels))
	}
	if ended && (l.mayNotify || len(l.leaving) > 0) && len(l.shared) > 0 {
		l.joining, l.changed = true, true
	}
}

// ready is called when the client receives a ReadyForQuery, after the notifications that precede it.
func (l *listenState) ready(inBlock bool) {
	l.inBlock, l.mayNotify = inBlock, l.mayNotify && inBlock
	if len(l.leaving) > 0 {
		l.wanted, l.shared = Without(l.wanted, l.leaving), Without(l.shared, l.leaving)
		l.leaving, l.changed = nil, true
	}
}

// settle publishes a pending change of channels, so that Core.Requests reports it to the proxy until the next
// call to settle.
func (l *listenState) settle() {
	if l.requested || l.changed {
		l.requested, l.changed = l.changed, false
	}
}

// joined records whether the shared LISTEN connection is now listening on the wanted channels. If ok is
// false, it listens on none for this session.
func (l *listenState) joined(ok bool) {
	l.joining = false
	if l.shared = nil; ok {
		l.shared = slices.Clone(l.wanted)
	}
}

// add holds a notification back until take is called. It returns false if the total size of the held
// notifications now exceeds maxPendingNotifications.
func (l *listenState) add(body []byte) bool {
	l.pending = append(l.pending, body)
	l.size += len(body)
	return l.size <= maxPendingNotifications
}

// take removes all held notifications and returns those for the given channels, and for the channels that the
// session is leaving, as NotificationResponse messages. As in PostgreSQL, a transaction that leaves a channel does
// not receive its own notifications there. pid is the process ID that they carry.
func (l *listenState) take(channels []string, pid uint32) (messages []byte) {
	for _, body := range l.pending {
		channel := channelOf(body)
		if slices.Contains(channels, channel) || slices.Contains(l.leaving, channel) && binary.BigEndian.Uint32(body) != pid {
			messages = pgwire.AppendMessage(messages, pgwire.NotificationResponse, body)
		}
	}
	l.pending, l.size = nil, 0
	return messages
}

// listensShared reports whether the shared LISTEN connection listens on any channel for the session.
func (c *Core) listensShared() bool { return len(c.rare.listens.shared) > 0 }

// deferReady is called before a ReadyForQuery is forwarded to the client. It returns true if the message must
// be delayed until the shared LISTEN connection has caught up.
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
			l.deferredStatus = c.exchange.status()
			return true
		}
	}
	c.sendNotifications()
	l.ready(c.InTransaction())
	return false
}

// ChannelsJoined informs the core that the shared LISTEN connection is listening on the requested channels
// and has delivered all earlier notifications. If ok is false, the shared connection cannot listen, and no
// longer listens on any channel for this session.
func (c *Core) ChannelsJoined(ok bool) {
	l := &c.rare.listens
	if !l.joining || c.phase == sessionClosed {
		return
	}
	if c.settings.pinned(pinListen) && len(Without(l.wanted, l.shared)) > 0 {
		c.settings.voidCounts(pinListen) // the count leaves out the shared channels
		c.settings.stopPresuming()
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

// ListensLost informs the core that the shared LISTEN connection has missed notifications. The session ends
// after its current statement or transaction completes.
func (c *Core) ListensLost() {
	if l := &c.rare.listens; c.phase != sessionClosed && (c.listensShared() || l.joining) {
		l.lost, l.joining = true, false
		c.flushListens()
	}
}

// flushListens sends the client a delayed ReadyForQuery and held notifications, as soon as they may be sent.
// It ends an idle session that has lost notifications.
func (c *Core) flushListens() {
	l := &c.rare.listens
	if ready := l.deferredStatus; ready != 0 && !l.joining {
		l.deferredStatus = 0
		c.sendNotifications()
		l.ready(ready != pgwire.TxIdle)
		c.exchange.sendStatus(ready)
	}
	if l.deferredStatus != 0 || c.exchange.busy() != None {
		return
	}
	if c.sendNotifications(); l.lost && c.phase == sessionOpen && !c.InTransaction() {
		c.End(pinListen.lostError())
	}
}

// Notify passes the core the body of a NotificationResponse received on the shared LISTEN connection.
func (c *Core) Notify(body []byte) {
	l := &c.rare.listens
	if c.phase == sessionClosed || !slices.Contains(l.shared, channelOf(body)) {
		return
	}
	if l.mayNotify {
		body = c.exchange.withReportedPID(body)
	} else {
		body = bytes.Clone(body) // an earlier user of the session's connection may have sent it
	}
	if !l.add(body) {
		c.End(tooManyNotifications())
		return
	}
	c.flushListens()
}

// ownPID returns the process ID that was reported to the client.
func (x *exchange) ownPID() uint32 { return x.reportedPID }

// withReportedPID returns a copy of a NotificationResponse body. If the session itself sent the notification,
// the copy carries the process ID that was reported to the client.
func (x *exchange) withReportedPID(body []byte) []byte {
	body = bytes.Clone(body)
	if p := x.server[Primary]; p.attached() && x.reportedPID != 0 && len(body) >= 4 && binary.BigEndian.Uint32(body) == p.pid {
		binary.BigEndian.PutUint32(body, x.reportedPID)
	}
	return body
}

// sendNotifications sends the held notifications to the client, unless a transaction is open.
func (c *Core) sendNotifications() {
	if l := &c.rare.listens; len(l.pending) > 0 && !c.InTransaction() {
		c.exchange.toClient(None, l.take(c.settings.committedChannels(), c.exchange.ownPID()))
		c.router.noteNotification()
	}
}

// listenOnOwnConn runs LISTEN for all channels on the session's own primary connection, if the shared
// connection refused them or the previous connection was lost. It requests a connection if necessary, even if
// the client is idle.
func (c *Core) listenOnOwnConn() {
	p, channels := c.exchange.conn(Primary), c.settings.committedChannels()
	switch {
	case !c.settings.ownListenRequired() || c.phase == sessionClosed || p.attached() && p.tx != pgwire.TxIdle:
	case len(channels) == 0: // the transaction that ran LISTEN was rolled back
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

// tooManyNotifications returns the error that ends a session whose open transaction holds back too many
// notifications.
func tooManyNotifications() []byte {
	return pgwire.AppendError(nil, pgwire.SeverityFatal, pgerrcode.ConfigurationLimitExceeded,
		"pgproxy: terminating connection: more than 8 MB of notifications are waiting for the open transaction to end", "", "")
}

// queriesChannels reports whether sql may call pg_listening_channels. That function returns the channels of
// the server connection, so the core must run LISTEN on the connection first.
func queriesChannels(sql []byte) bool {
	return lb.Mentions(sql, "listening_channels")
}

// listenTo returns a query string that runs LISTEN for each channel.
func listenTo(channels []string) string { return ForChannels("LISTEN", channels) }

// ForChannels returns a query string that runs command, which is LISTEN or UNLISTEN, for each channel.
func ForChannels(command string, channels []string) string {
	var sql strings.Builder
	for _, name := range channels {
		sql.WriteString(command + ` "` + strings.ReplaceAll(name, `"`, `""`) + `";`)
	}
	return sql.String()
}

// excludeShared rewrites the query that fetches the session's pins (queryPins), so that channels served by
// the shared LISTEN connection do not pin the session.
func (l *listenState) excludeShared(sql string) string {
	const all = "pg_catalog.pg_listening_channels()"
	if len(l.shared) == 0 || !strings.Contains(sql, all) {
		return sql
	}
	names := make([]string, len(l.shared))
	for i, name := range l.shared {
		names[i] = sqlquote.ASCIILiteral(name)
	}
	return strings.Replace(sql, all, all+" AS c WHERE c OPERATOR(pg_catalog.<>) ALL (ARRAY["+strings.Join(names, ", ")+"])", 1)
}

// mayNotify reports whether the message may run NOTIFY.
func (m *message) mayNotify() bool {
	switch m.typ {
	case pgwire.Query, pgwire.Execute, pgwire.FunctionCall:
		v := m.verdict
		if v != nil && v.Steps && !v.Evaluates && v.Effects&lb.EffectCall == 0 { // as in UNLISTEN a; UNLISTEN b
			return false
		}
		return v == nil || !v.Read && !needsNoData(v)
	}
	return false
}

// defersReady reports whether a ReadyForQuery is being delayed for the shared LISTEN connection.
func (l *listenState) defersReady() bool { return l.deferredStatus != 0 }

// noteNotify records that the client may have run NOTIFY.
func (l *listenState) noteNotify() { l.mayNotify = true }
