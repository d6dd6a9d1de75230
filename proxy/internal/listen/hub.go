// Package listen runs LISTEN on behalf of sessions that do not keep a server connection.
package listen

import (
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/core"
)

const (
	// The delay between attempts to reopen a shared LISTEN connection doubles from minListenRetry up to
	// maxListenRetry. It is short because clients miss all notifications in the meantime.
	minListenRetry = 100 * time.Millisecond
	maxListenRetry = 5 * time.Second
	// pingInterval is how often a connection without traffic is checked.
	pingInterval = timing.LongestStall
	// sendTimeout is the timeout for sending queries on the connection.
	sendTimeout = timing.LongestStall
)

// Hub implements LISTEN for transaction mode. It keeps one shared connection for each database in which
// clients listen, and delivers each notification, in order, to the sessions that subscribed to its channel.
//
// A session calls Set, with its own lock held, to change its channels. Confirmations and notifications come
// from the goroutine that reads the connection, so a session gets the confirmation before its first
// notification. Every LISTEN is sent to the server, even for a channel that other sessions already listen on.
// Its response is a barrier: notifications that were committed before the LISTEN was sent arrive before that
// response.
type Hub struct {
	open         func(ctx context.Context, of Database) (*Conn, error)
	changed      func() <-chan struct{} // returns a channel that is closed when the primary may have changed
	leaseChanged func() <-chan struct{} // returns a channel that is closed when the lease on the primary changes
	keepSessions func() bool            // reports whether sessions survive the loss of the shared connection
	log          *slog.Logger
	hasStarting  notify.Signal // set when mu.starting is not empty

	mu struct {
		sync.Mutex
		byDatabase map[Database]*sharedListener
		starting   []*sharedListener
	}
}

// sharedListener manages the shared LISTEN connection of one database. hub.mu guards its fields.
type sharedListener struct {
	hub      *Hub
	database Database
	wake     notify.Signal // set when there are new requests or the last subscriber has left

	wanted      map[Subscriber]*channelSet // channels of each session, including unconfirmed ones
	refCounts   map[string]int             // number of sessions in wanted for each channel
	subscribers map[string][]Subscriber    // confirmed subscribers of each channel; slice elements are never overwritten
	requests    []listenRequest            // requests that have not been sent yet
	sent        []listenRequest            // requests that are waiting for a response
	responses   uint64                     // number of responses received from the server
}

// channelSet is the set of channels that one session listens on.
type channelSet struct {
	names []string
	// active is true if the session already receives notifications, because the server has confirmed this set
	// of channels or an earlier one.
	active bool
}

// Subscriber is a session that receives notifications through a shared LISTEN connection.
type Subscriber interface {
	// Subscribed is called when the shared connection has started listening on the session's channels (ok),
	// or has failed to.
	Subscribed(ok bool)
	// Deliver passes the body of a NotificationResponse to the session.
	Deliver(body []byte)
	// Disconnected is called when the shared connection was lost and the session must end.
	Disconnected()
}

// listenRequest is a query to be sent on the shared LISTEN connection.
type listenRequest struct {
	subscriber   Subscriber  // session that waits for the response, or nil
	wants        *channelSet // all channels that the subscriber wants
	addsChannels bool        // true if wants has channels that are new for the subscriber
	encoding     string      // client_encoding of the subscriber
	resumes      bool        // true if the request restores the channels after a reconnect
	sql          string
}

// NewHub returns a Hub without subscribers. It opens no connection until Run is called.
func NewHub(open func(ctx context.Context, of Database) (*Conn, error), changed, leased func() <-chan struct{}, keeps func() bool, log *slog.Logger) *Hub {
	ls := &Hub{open: open, changed: changed, leaseChanged: leased, keepSessions: keeps, log: log, hasStarting: notify.NewSignal()}
	ls.mu.byDatabase = make(map[Database]*sharedListener)
	return ls
}

// Run starts a goroutine for each new sharedListener, until ctx is canceled.
func (ls *Hub) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ls.hasStarting:
		}
		ls.mu.Lock()
		starting := ls.mu.starting
		ls.mu.starting = nil
		ls.mu.Unlock()
		for _, l := range starting {
			wg.Go(func() { l.run(ctx) })
		}
	}
}

// Set replaces the channels that sub listens on. It does not block. If answer is true, sub.Subscribed is
// called after the connection listens on these channels and has delivered all earlier notifications.
func (ls *Hub) Set(sub Subscriber, of Database, channels []string, encoding string, answer bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := ls.mu.byDatabase[of]
	if l == nil {
		if len(channels) == 0 {
			return
		}
		l = &sharedListener{
			hub: ls, database: of, wake: notify.NewSignal(),
			wanted: make(map[Subscriber]*channelSet), refCounts: make(map[string]int), subscribers: make(map[string][]Subscriber),
		}
		ls.mu.byDatabase[of] = l
		ls.mu.starting = append(ls.mu.starting, l)
		ls.hasStarting.Set()
	}
	// Every session calls Set when it ends, even if it never listened. There is nothing to remove for such a
	// session.
	if l.wanted[sub] == nil && !answer {
		return
	}
	before, now := l.wanted[sub], &channelSet{names: channels}
	if before == nil {
		before = &channelSet{}
	}
	now.active = before.active
	if len(channels) > 0 {
		l.wanted[sub] = now
	} else {
		delete(l.wanted, sub)
	}
	more := core.Without(channels, before.names)
	for _, name := range more {
		l.refCounts[name]++
	}
	if answer {
		l.requests = append(l.requests, listenRequest{subscriber: sub, wants: now, addsChannels: len(more) > 0, encoding: encoding, sql: core.ForChannels("LISTEN", more) + listenComment})
	}
	l.unsubscribe(sub, before.names, channels)
	l.wake.Set()
}

// unsubscribe removes sub from the channels that are in before but not in now. It queues UNLISTEN for
// channels with no subscribers left. hub.mu must be held.
func (l *sharedListener) unsubscribe(sub Subscriber, before, now []string) {
	var unused []string
	for _, name := range core.Without(before, now) {
		if l.subscribers[name] = without(l.subscribers[name], sub); len(l.subscribers[name]) == 0 {
			delete(l.subscribers, name)
		}
		if l.refCounts[name]--; l.refCounts[name] == 0 {
			delete(l.refCounts, name)
			unused = append(unused, name)
		}
	}
	if len(unused) > 0 {
		l.requests = append(l.requests, listenRequest{sql: core.ForChannels("UNLISTEN", unused)})
	}
}

// drop unsubscribes sub from all its channels. hub.mu must be held.
func (l *sharedListener) drop(sub Subscriber) {
	if set := l.wanted[sub]; set != nil {
		delete(l.wanted, sub)
		l.unsubscribe(sub, set.names, nil)
	}
}

// without returns a copy of list with sub removed.
func without(list []Subscriber, sub Subscriber) []Subscriber {
	return slices.DeleteFunc(slices.Clone(list), func(h Subscriber) bool { return h == sub })
}

// run keeps the shared connection open, reconnecting if necessary, as long as it has subscribers.
func (l *sharedListener) run(ctx context.Context) {
	logged := ""
	for retry := minListenRetry; !l.unused() && ctx.Err() == nil; retry = min(2*retry, maxListenRetry) {
		changed, leased := l.hub.changed(), l.hub.leaseChanged()
		conn, err := l.hub.open(ctx, l.database)
		switch {
		case err == nil:
			retry, logged = minListenRetry, ""
			err = l.serve(ctx, conn)
			l.connectionLost(l.hub.keepSessions())
		case backend.NoDatabase(err):
			l.failPending()
			l.connectionLost(false)
		default:
			l.failPending()
		}
		if l.unused() {
			return
		}
		if why := err.Error(); why != logged { // do not log the same error repeatedly
			l.hub.log.Warn("shared LISTEN connection is down; clients miss notifications until it is reopened", "database", l.database.Name, "error", err)
			logged = why
		}
		select {
		case <-time.After(retry):
		case <-changed:
		case <-leased:
		case <-l.wake: // retry now, because a client may be waiting for its LISTEN
		case <-ctx.Done():
		}
	}
}

// unused reports whether l has no subscribers. If so, it removes l from the hub, and the next subscriber gets
// a new sharedListener.
func (l *sharedListener) unused() bool {
	l.hub.mu.Lock()
	defer l.hub.mu.Unlock()
	if len(l.wanted) > 0 {
		return false
	}
	if l.hub.mu.byDatabase[l.database] == l {
		delete(l.hub.mu.byDatabase, l.database)
	}
	return true
}

// serve sends the queued requests on conn until the connection fails or the last subscriber leaves.
func (l *sharedListener) serve(ctx context.Context, conn *Conn) error {
	read := make(chan error, 1)
	go func() { read <- l.read(conn) }()
	l.resume()
	check := time.NewTicker(pingInterval)
	defer check.Stop()
	for seen := uint64(0); ; {
		err := error(nil)
		if requests := l.nextRequests(conn); len(requests) > 0 {
			err = conn.send(requests)
		}
		switch {
		case err != nil:
		case l.idle():
			err = errNoSubscribers
		default:
			select {
			case <-l.wake:
				continue
			case <-check.C:
				if seen, err = l.ping(seen); err == nil {
					continue
				}
			case err = <-read:
				conn.close()
				return err
			case <-ctx.Done():
				err = ctx.Err()
			}
		}
		conn.close()
		<-read
		return err
	}
}

// idle reports whether l has no subscribers.
func (l *sharedListener) idle() bool {
	l.hub.mu.Lock()
	defer l.hub.mu.Unlock()
	return len(l.wanted) == 0
}

// ping detects a dead connection, which would otherwise look like one without notifications. If no request is
// outstanding, it queues an empty query. Otherwise it returns an error unless a response has arrived since
// the previous call. It returns the number of responses so far, which the caller passes to the next call as
// seen.
func (l *sharedListener) ping(seen uint64) (answers uint64, err error) {
	l.hub.mu.Lock()
	defer l.hub.mu.Unlock()
	switch {
	case len(l.sent) == 0:
		l.requests = append(l.requests, listenRequest{sql: listenComment})
	case l.responses == seen:
		return seen, errListenerTimeout
	}
	return l.responses, nil
}

// resume queues, ahead of all other requests, a LISTEN for the channels of the previous connection.
func (l *sharedListener) resume() {
	l.hub.mu.Lock()
	defer l.hub.mu.Unlock()
	if channels := slices.Collect(maps.Keys(l.subscribers)); len(channels) > 0 {
		l.requests = append([]listenRequest{{resumes: true, sql: core.ForChannels("LISTEN", channels)}}, l.requests...)
	}
}

// nextRequests dequeues the pending requests and returns their SQL. It rejects a new subscriber whose
// client_encoding differs from that of the connection.
func (l *sharedListener) nextRequests(conn *Conn) (requests []string) {
	l.hub.mu.Lock()
	var refused []Subscriber
	taken := l.requests
	l.requests = nil
	for _, r := range taken {
		switch {
		case r.subscriber != nil && l.wanted[r.subscriber] != r.wants:
			// Skip an obsolete request. The session has since ended, been unsubscribed or changed its
			// channels.
		case r.subscriber != nil && r.encoding != conn.encoding && !r.wants.active:
			refused = append(refused, r.subscriber)
			l.drop(r.subscriber)
		default:
			l.sent = append(l.sent, r)
			requests = append(requests, r.sql)
		}
	}
	l.hub.mu.Unlock()
	for _, sub := range refused {
		sub.Subscribed(false)
	}
	return requests
}

// handleResponse handles the server's response to the oldest outstanding request. ok is false if the query
// failed.
func (l *sharedListener) handleResponse(ok bool) error {
	l.hub.mu.Lock()
	l.responses++
	if len(l.sent) == 0 {
		l.hub.mu.Unlock()
		return nil
	}
	r := l.sent[0]
	l.sent = l.sent[1:]
	switch {
	case r.resumes && !ok:
		l.hub.mu.Unlock()
		return errNotResumed
	case r.subscriber == nil || l.wanted[r.subscriber] != r.wants:
		l.hub.mu.Unlock()
		return nil
	case !ok:
		l.drop(r.subscriber)
	default:
		r.wants.active = true
		for _, name := range r.wants.names {
			if !slices.Contains(l.subscribers[name], r.subscriber) {
				l.subscribers[name] = append(slices.Clip(l.subscribers[name]), r.subscriber)
			}
		}
	}
	l.hub.mu.Unlock()
	r.subscriber.Subscribed(ok)
	return nil
}

// deliver passes a notification to the subscribers of its channel.
func (l *sharedListener) deliver(channel string, body []byte) {
	l.hub.mu.Lock()
	to := l.subscribers[channel]
	l.hub.mu.Unlock()
	for _, sub := range to {
		sub.Deliver(body)
	}
}

// failPending completes the queued requests when no connection could be opened. A session that wanted
// additional channels is rejected, and then listens on a server connection of its own.
func (l *sharedListener) failPending() {
	l.hub.mu.Lock()
	var waiting []listenRequest
	taken := l.requests
	for _, r := range taken {
		if r.subscriber != nil && l.wanted[r.subscriber] == r.wants {
			waiting = append(waiting, r)
			if r.addsChannels {
				l.drop(r.subscriber)
			}
		}
	}
	l.requests = nil // without a connection, queued UNLISTENs are unnecessary
	l.hub.mu.Unlock()
	for _, r := range waiting {
		r.subscriber.Subscribed(!r.addsChannels)
	}
}

// connectionLost handles the end of the shared connection, after which notifications may be missed. Unless
// keeps is true, it ends the sessions that were receiving notifications. Requests that a session still waits
// for are queued again.
func (l *sharedListener) connectionLost(keeps bool) {
	l.hub.mu.Lock()
	var ended []Subscriber
	for sub, set := range l.wanted {
		if set.active && !keeps {
			ended = append(ended, sub)
			l.drop(sub)
		}
	}
	waiting := append(l.sent, l.requests...)
	l.sent = nil
	l.requests = slices.DeleteFunc(waiting, func(r listenRequest) bool { return r.subscriber == nil || l.wanted[r.subscriber] != r.wants })
	l.hub.mu.Unlock()
	for _, sub := range ended {
		sub.Disconnected()
	}
}

// read handles the messages from the server until the connection fails.
func (l *sharedListener) read(conn *Conn) error {
	for failed := false; ; {
		message, err := conn.messages.Receive()
		if err != nil {
			return err
		}
		switch m := message.(type) {
		case *pgproto3.NotificationResponse:
			body := binary.BigEndian.AppendUint32(nil, m.PID)
			body = append(append(body, m.Channel...), 0)
			l.deliver(m.Channel, append(append(body, m.Payload...), 0))
		case *pgproto3.ErrorResponse:
			if failed = true; m.SeverityUnlocalized == pgwire.SeverityFatal {
				return errors.New(m.Message)
			}
		case *pgproto3.ReadyForQuery:
			if err := l.handleResponse(!failed); err != nil {
				return err
			}
			failed = false
		}
	}
}
