package proxy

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

	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// maxListenRetry bounds the wait between two tries to get a connection for clients that listen: they miss what is
// notified meanwhile.
const maxListenRetry = 5 * time.Second

// listeners has one connection for each database in which clients of transaction mode listen. It listens for all
// of them, and hands each notification to those who have asked for its channel, in order.
//
// A session tells what it listens to by set, under its lock. What it is told comes from the goroutine that reads
// the connection, so that everything has its order: a session is told that it is heard before the first
// notification that is for it. Each LISTEN is sent, also one for a channel that others listen to: behind its answer
// no notification comes that was committed before it was sent.
type listenHub struct {
	open         func(ctx context.Context, of listenedDatabase) (*listenConn, error)
	changed      func() <-chan struct{} // closed when there may be another primary,
	leaseChanged func() <-chan struct{} // and when it may be used from now on
	keepSessions func() bool            // sessions outlive the connection
	log          *slog.Logger
	hasStarting  notify.Signal // starting has some

	mu struct {
		sync.Mutex
		byDatabase map[listenedDatabase]*sharedListener
		starting   []*sharedListener
	}
}

// listener is the connection of one database. The mutex of listeners guards it.
type sharedListener struct {
	hub      *listenHub
	database listenedDatabase
	wake     notify.Signal // there are requests, or nobody listens any more

	wanted      map[subscriber]*channelSet // what each session listens to, or is about to
	refCounts   map[string]int             // how many sessions that are, by channel
	subscribers map[string][]subscriber    // by channel; the slices are not changed
	requests    []listenRequest            // not sent yet
	sent        []listenRequest            // not answered yet
	responses   uint64                     // of the connection
}

// channelSet is what a session listens to.
type channelSet struct {
	names  []string
	active bool // the session gets notifications, of these channels or of some before
}

// hearer is a session that listens.
type subscriber interface {
	// joined tells it that the connection listens to what it wants, or cannot.
	subscribed(ok bool)
	// hear gives it the body of a NotificationResponse.
	deliver(body []byte)
	// deafen tells it that the connection has ended, and that it is to end, too.
	disconnected()
}

// listenRequest is a statement for the connection.
type listenRequest struct {
	subscriber   subscriber  // the session that waits for the answer; nil: none does
	wants        *channelSet // of by
	addsChannels bool        // wants has channels that by has not listened to
	encoding     string      // of by
	resumes      bool        // it listens to what the connection before has
	sql          string
}

func newListenHub(open func(ctx context.Context, of listenedDatabase) (*listenConn, error), changed, leased func() <-chan struct{}, keeps func() bool, log *slog.Logger) *listenHub {
	ls := &listenHub{open: open, changed: changed, leaseChanged: leased, keepSessions: keeps, log: log, hasStarting: notify.NewSignal()}
	ls.mu.byDatabase = make(map[listenedDatabase]*sharedListener)
	return ls
}

// run keeps the connections until ctx ends.
func (ls *listenHub) run(ctx context.Context) {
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

// set notes to what a session listens. It does not block. answer: the session is told when the connection listens to that,
// and has brought what was notified before.
func (ls *listenHub) set(sub subscriber, of listenedDatabase, channels []string, encoding string, answer bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := ls.mu.byDatabase[of]
	if l == nil {
		if len(channels) == 0 {
			return
		}
		l = &sharedListener{
			hub: ls, database: of, wake: notify.NewSignal(),
			wanted: make(map[subscriber]*channelSet), refCounts: make(map[string]int), subscribers: make(map[string][]subscriber),
		}
		ls.mu.byDatabase[of] = l
		ls.mu.starting = append(ls.mu.starting, l)
		ls.hasStarting.Set()
	}
	if l.wanted[sub] == nil && !answer { // each session says so when it ends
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
	more := session.Without(channels, before.names)
	for _, name := range more {
		l.refCounts[name]++
	}
	if answer {
		l.requests = append(l.requests, listenRequest{subscriber: sub, wants: now, addsChannels: len(more) > 0, encoding: encoding, sql: session.ForChannels("LISTEN", more) + listenComment})
	}
	l.unsubscribe(sub, before.names, channels)
	l.wake.Set()
}

// forget ends what a session does not listen to any more. The lock is held.
func (l *sharedListener) unsubscribe(sub subscriber, before, now []string) {
	var unused []string
	for _, name := range session.Without(before, now) {
		if l.subscribers[name] = without(l.subscribers[name], sub); len(l.subscribers[name]) == 0 {
			delete(l.subscribers, name)
		}
		if l.refCounts[name]--; l.refCounts[name] == 0 {
			delete(l.refCounts, name)
			unused = append(unused, name)
		}
	}
	if len(unused) > 0 {
		l.requests = append(l.requests, listenRequest{sql: session.ForChannels("UNLISTEN", unused)})
	}
}

// drop takes out a session that does not get notifications from the connection any more. The lock is held.
func (l *sharedListener) drop(sub subscriber) {
	if set := l.wanted[sub]; set != nil {
		delete(l.wanted, sub)
		l.unsubscribe(sub, set.names, nil)
	}
}

// without returns a new list without one session.
func without(list []subscriber, sub subscriber) []subscriber {
	return slices.DeleteFunc(slices.Clone(list), func(h subscriber) bool { return h == sub })
}

// run keeps the connection as long as anybody listens.
func (l *sharedListener) run(ctx context.Context) {
	logged := ""
	for retry := watchRetry; !l.unused() && ctx.Err() == nil; retry = min(2*retry, maxListenRetry) {
		changed, leased := l.hub.changed(), l.hub.leaseChanged()
		conn, err := l.hub.open(ctx, l.database)
		switch {
		case err == nil:
			retry, logged = watchRetry, ""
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
		if why := err.Error(); why != logged { // else the same as before
			l.hub.log.Warn("clients miss notifications: the connection that listens for them has ended", "database", l.database.name, "error", err)
			logged = why
		}
		select {
		case <-time.After(retry):
		case <-changed:
		case <-leased:
		case <-l.wake: // a client waits for an answer
		case <-ctx.Done():
		}
	}
}

// unused reports that nobody listens. Then the next one who does gets another listener.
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

// serve sends the requests until the connection ends or nobody listens.
func (l *sharedListener) serve(ctx context.Context, conn *listenConn) error {
	read := make(chan error, 1)
	go func() { read <- l.read(conn) }()
	l.resume()
	check := time.NewTicker(watchCheckInterval)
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

// idle reports that nobody listens.
func (l *sharedListener) idle() bool {
	l.hub.mu.Lock()
	defer l.hub.mu.Unlock()
	return len(l.wanted) == 0
}

// ask has the server say something, since a connection that was lost on its way says nothing either. seen is how
// many answers there were the last time.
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

// resume puts first what was listened to on the connection before.
func (l *sharedListener) resume() {
	l.hub.mu.Lock()
	defer l.hub.mu.Unlock()
	if channels := slices.Collect(maps.Keys(l.subscribers)); len(channels) > 0 {
		l.requests = append([]listenRequest{{resumes: true, sql: session.ForChannels("LISTEN", channels)}}, l.requests...)
	}
}

// nextRequests returns what is to be sent next.
func (l *sharedListener) nextRequests(conn *listenConn) (requests []string) {
	l.hub.mu.Lock()
	var refused []subscriber
	taken := l.requests
	l.requests = nil
	for _, r := range taken {
		switch {
		case r.subscriber != nil && l.wanted[r.subscriber] != r.wants: // it has left, or has lost its connection meanwhile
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
		sub.subscribed(false)
	}
	return requests
}

// answered is called when the oldest request that was sent is answered.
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
	r.subscriber.subscribed(ok)
	return nil
}

// hear hands a notification to those who listen to its channel.
func (l *sharedListener) deliver(channel string, body []byte) {
	l.hub.mu.Lock()
	to := l.subscribers[channel]
	l.hub.mu.Unlock()
	for _, sub := range to {
		sub.deliver(body)
	}
}

// refuse is called when there is no connection. A session that waits for more channels keeps a connection of its own.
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
	l.requests = nil // nobody listens to what is to end
	l.hub.mu.Unlock()
	for _, r := range waiting {
		r.subscriber.subscribed(!r.addsChannels)
	}
}

// lost is called when the connection has ended: notifications may be lost.
func (l *sharedListener) connectionLost(keeps bool) {
	l.hub.mu.Lock()
	var ended []subscriber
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
		sub.disconnected()
	}
}

// read takes what the connection says until it ends.
func (l *sharedListener) read(conn *listenConn) error {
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
