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
type listeners struct {
	open    func(ctx context.Context, of listenedDatabase) (*listenConn, error)
	changed func() <-chan struct{} // closed when there may be another primary,
	leased  func() <-chan struct{} // and when it may be used from now on
	keeps   func() bool            // sessions outlive the connection
	log     *slog.Logger
	begin   notify.Signal // starting has some

	mu struct {
		sync.Mutex
		of       map[listenedDatabase]*listener
		starting []*listener
	}
}

// listener is the connection of one database. The mutex of listeners guards it.
type listener struct {
	all  *listeners
	of   listenedDatabase
	wake notify.Signal // there are requests, or nobody listens any more

	wanted   map[hearer]*channelSet // what each session listens to, or is about to
	users    map[string]int         // how many sessions that are, by channel
	heard    map[string][]hearer    // by channel; the slices are not changed
	requests []listenRequest        // not sent yet
	sent     []listenRequest        // not answered yet
	answers  uint64                 // of the connection
}

// channelSet is what a session listens to.
type channelSet struct {
	names []string
	heard bool // the session gets notifications, of these channels or of some before
}

// hearer is a session that listens.
type hearer interface {
	// joined tells it that the connection listens to what it wants, or cannot.
	joined(ok bool)
	// hear gives it the body of a NotificationResponse.
	hear(body []byte)
	// deafen tells it that the connection has ended, and that it is to end, too.
	deafen()
}

// listenRequest is a statement for the connection.
type listenRequest struct {
	by       hearer      // the session that waits for the answer; nil: none does
	wants    *channelSet // of by
	more     bool        // wants has channels that by has not listened to
	encoding string      // of by
	resumes  bool        // it listens to what the connection before has
	sql      string
}

func newListeners(open func(ctx context.Context, of listenedDatabase) (*listenConn, error), changed, leased func() <-chan struct{}, keeps func() bool, log *slog.Logger) *listeners {
	ls := &listeners{open: open, changed: changed, leased: leased, keeps: keeps, log: log, begin: notify.NewSignal()}
	ls.mu.of = make(map[listenedDatabase]*listener)
	return ls
}

// run keeps the connections until ctx ends.
func (ls *listeners) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ls.begin:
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
func (ls *listeners) set(by hearer, of listenedDatabase, channels []string, encoding string, answer bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := ls.mu.of[of]
	if l == nil {
		if len(channels) == 0 {
			return
		}
		l = &listener{
			all: ls, of: of, wake: notify.NewSignal(),
			wanted: make(map[hearer]*channelSet), users: make(map[string]int), heard: make(map[string][]hearer),
		}
		ls.mu.of[of] = l
		ls.mu.starting = append(ls.mu.starting, l)
		ls.begin.Set()
	}
	if l.wanted[by] == nil && !answer { // each session says so when it ends
		return
	}
	before, now := l.wanted[by], &channelSet{names: channels}
	if before == nil {
		before = &channelSet{}
	}
	now.heard = before.heard
	if len(channels) > 0 {
		l.wanted[by] = now
	} else {
		delete(l.wanted, by)
	}
	more := session.Without(channels, before.names)
	for _, name := range more {
		l.users[name]++
	}
	if answer {
		l.requests = append(l.requests, listenRequest{by: by, wants: now, more: len(more) > 0, encoding: encoding, sql: session.ForChannels("LISTEN", more) + listenComment})
	}
	l.forget(by, before.names, channels)
	l.wake.Set()
}

// forget ends what a session does not listen to any more. The lock is held.
func (l *listener) forget(by hearer, before, now []string) {
	var unheard []string
	for _, name := range session.Without(before, now) {
		if l.heard[name] = without(l.heard[name], by); len(l.heard[name]) == 0 {
			delete(l.heard, name)
		}
		if l.users[name]--; l.users[name] == 0 {
			delete(l.users, name)
			unheard = append(unheard, name)
		}
	}
	if len(unheard) > 0 {
		l.requests = append(l.requests, listenRequest{sql: session.ForChannels("UNLISTEN", unheard)})
	}
}

// drop takes out a session that does not get notifications from the connection any more. The lock is held.
func (l *listener) drop(by hearer) {
	if set := l.wanted[by]; set != nil {
		delete(l.wanted, by)
		l.forget(by, set.names, nil)
	}
}

// without returns a new list without one session.
func without(list []hearer, by hearer) []hearer {
	return slices.DeleteFunc(slices.Clone(list), func(h hearer) bool { return h == by })
}

// run keeps the connection as long as anybody listens.
func (l *listener) run(ctx context.Context) {
	told := ""
	for retry := watchRetry; !l.unused() && ctx.Err() == nil; retry = min(2*retry, maxListenRetry) {
		changed, leased := l.all.changed(), l.all.leased()
		conn, err := l.all.open(ctx, l.of)
		switch {
		case err == nil:
			retry, told = watchRetry, ""
			err = l.serve(ctx, conn)
			l.lost(l.all.keeps())
		case backend.NoDatabase(err):
			l.refuse()
			l.lost(false)
		default:
			l.refuse()
		}
		if l.unused() {
			return
		}
		if why := err.Error(); why != told { // else the same as before
			l.all.log.Warn("clients miss notifications: the connection that listens for them has ended", "database", l.of.name, "error", err)
			told = why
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
func (l *listener) unused() bool {
	l.all.mu.Lock()
	defer l.all.mu.Unlock()
	if len(l.wanted) > 0 {
		return false
	}
	if l.all.mu.of[l.of] == l {
		delete(l.all.mu.of, l.of)
	}
	return true
}

// serve sends the requests until the connection ends or nobody listens.
func (l *listener) serve(ctx context.Context, conn *listenConn) error {
	read := make(chan error, 1)
	go func() { read <- l.read(conn) }()
	l.resume()
	check := time.NewTicker(watchCheck)
	defer check.Stop()
	for seen := uint64(0); ; {
		err := error(nil)
		if requests := l.nextRequests(conn); len(requests) > 0 {
			err = conn.send(requests)
		}
		switch {
		case err != nil:
		case l.idle():
			err = errNobodyListens
		default:
			select {
			case <-l.wake:
				continue
			case <-check.C:
				if seen, err = l.ask(seen); err == nil {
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
func (l *listener) idle() bool {
	l.all.mu.Lock()
	defer l.all.mu.Unlock()
	return len(l.wanted) == 0
}

// ask has the server say something, since a connection that was lost on its way says nothing either. seen is how
// many answers there were the last time.
func (l *listener) ask(seen uint64) (answers uint64, err error) {
	l.all.mu.Lock()
	defer l.all.mu.Unlock()
	switch {
	case len(l.sent) == 0:
		l.requests = append(l.requests, listenRequest{sql: listenComment})
	case l.answers == seen:
		return seen, errListenerSilent
	}
	return l.answers, nil
}

// resume puts first what was listened to on the connection before.
func (l *listener) resume() {
	l.all.mu.Lock()
	defer l.all.mu.Unlock()
	if channels := slices.Collect(maps.Keys(l.heard)); len(channels) > 0 {
		l.requests = append([]listenRequest{{resumes: true, sql: session.ForChannels("LISTEN", channels)}}, l.requests...)
	}
}

// nextRequests returns what is to be sent next.
func (l *listener) nextRequests(conn *listenConn) (requests []string) {
	l.all.mu.Lock()
	var refused []hearer
	taken := l.requests
	l.requests = nil
	for _, r := range taken {
		switch {
		case r.by != nil && l.wanted[r.by] != r.wants: // it has left, or has lost its connection meanwhile
		case r.by != nil && r.encoding != conn.encoding && !r.wants.heard:
			refused = append(refused, r.by)
			l.drop(r.by)
		default:
			l.sent = append(l.sent, r)
			requests = append(requests, r.sql)
		}
	}
	l.all.mu.Unlock()
	for _, by := range refused {
		by.joined(false)
	}
	return requests
}

// answered is called when the oldest request that was sent is answered.
func (l *listener) answered(ok bool) error {
	l.all.mu.Lock()
	l.answers++
	if len(l.sent) == 0 {
		l.all.mu.Unlock()
		return nil
	}
	r := l.sent[0]
	l.sent = l.sent[1:]
	switch {
	case r.resumes && !ok:
		l.all.mu.Unlock()
		return errNotResumed
	case r.by == nil || l.wanted[r.by] != r.wants:
		l.all.mu.Unlock()
		return nil
	case !ok:
		l.drop(r.by)
	default:
		r.wants.heard = true
		for _, name := range r.wants.names {
			if !slices.Contains(l.heard[name], r.by) {
				l.heard[name] = append(slices.Clip(l.heard[name]), r.by)
			}
		}
	}
	l.all.mu.Unlock()
	r.by.joined(ok)
	return nil
}

// hear hands a notification to those who listen to its channel.
func (l *listener) hear(channel string, body []byte) {
	l.all.mu.Lock()
	to := l.heard[channel]
	l.all.mu.Unlock()
	for _, by := range to {
		by.hear(body)
	}
}

// refuse is called when there is no connection. A session that waits for more channels keeps a connection of its own.
func (l *listener) refuse() {
	l.all.mu.Lock()
	var waiting []listenRequest
	taken := l.requests
	for _, r := range taken {
		if r.by != nil && l.wanted[r.by] == r.wants {
			waiting = append(waiting, r)
			if r.more {
				l.drop(r.by)
			}
		}
	}
	l.requests = nil // nobody listens to what is to end
	l.all.mu.Unlock()
	for _, r := range waiting {
		r.by.joined(!r.more)
	}
}

// lost is called when the connection has ended: notifications may be lost.
func (l *listener) lost(keeps bool) {
	l.all.mu.Lock()
	var ended []hearer
	for by, set := range l.wanted {
		if set.heard && !keeps {
			ended = append(ended, by)
			l.drop(by)
		}
	}
	waiting := append(l.sent, l.requests...)
	l.sent = nil
	l.requests = slices.DeleteFunc(waiting, func(r listenRequest) bool { return r.by == nil || l.wanted[r.by] != r.wants })
	l.all.mu.Unlock()
	for _, by := range ended {
		by.deafen()
	}
}

// read takes what the connection says until it ends.
func (l *listener) read(conn *listenConn) error {
	for failed := false; ; {
		message, err := conn.messages.Receive()
		if err != nil {
			return err
		}
		switch m := message.(type) {
		case *pgproto3.NotificationResponse:
			body := binary.BigEndian.AppendUint32(nil, m.PID)
			body = append(append(body, m.Channel...), 0)
			l.hear(m.Channel, append(append(body, m.Payload...), 0))
		case *pgproto3.ErrorResponse:
			if failed = true; m.SeverityUnlocalized == pgwire.SeverityFatal {
				return errors.New(m.Message)
			}
		case *pgproto3.ReadyForQuery:
			if err := l.answered(!failed); err != nil {
				return err
			}
			failed = false
		}
	}
}
