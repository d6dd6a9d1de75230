package claim

import (
	"context"
	"crypto/rand"
	"log/slog"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
)

const (
	// repeatInterval is how often all sessions are sent again, because the agent keeps them only in memory.
	repeatInterval = 5 * time.Second
	// minGap is the least time between two requests to one agent.
	minGap = 50 * time.Millisecond
	// maxSessions limits the sessions of one server, which accumulate while its agent does not respond.
	maxSessions = 10000
	// failuresBeforeLog is the number of failed requests that take about 10 s, which is longer than an agent's restart.
	failuresBeforeLog = 20
)

// SendFunc delivers a request to the agent of the server at address.
type SendFunc func(ctx context.Context, address string, q Request) (Response, error)

// Sender claims this member's sessions. It is safe for concurrent use.
type Sender struct {
	member, process string
	send            SendFunc
	log             *slog.Logger
	added           chan struct{} // signals a new server; capacity 1

	servers sync.Map // *server by address
}

// server holds the sessions on one server until its agent reports their end.
type server struct {
	added chan struct{} // signals a new session; capacity 1
	mu    struct {
		sync.Mutex
		logins map[uint32]time.Time
	}
}

// NewSender returns a Sender for the named member.
func NewSender(member string, send SendFunc, log *slog.Logger) *Sender {
	return &Sender{member: member, process: rand.Text(), send: send, log: log, added: make(chan struct{}, 1)}
}

// Add records a login on the server at address. It does not block.
func (s *Sender) Add(address string, pid uint32) {
	stored, known := s.servers.LoadOrStore(address, &server{added: make(chan struct{}, 1)})
	if !known {
		signal(s.added)
	}
	to := stored.(*server)
	to.mu.Lock()
	defer to.mu.Unlock()
	if to.mu.logins == nil {
		to.mu.logins = make(map[uint32]time.Time)
	}
	if len(to.mu.logins) < maxSessions {
		to.mu.logins[pid] = time.Now()
	}
	signal(to.added)
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Run sends the claims until ctx ends.
func (s *Sender) Run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	started := make(map[any]bool)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-s.added:
		}
		for address, to := range s.servers.Range {
			if !started[address] {
				started[address] = true
				running.Go(func() { s.serve(ctx, address.(string), to.(*server)) })
			}
		}
	}
}

// serve sends each new session of one server at once, and all of them periodically and after an error.
func (s *Sender) serve(ctx context.Context, address string, to *server) {
	repeat := time.NewTicker(repeatInterval)
	defer repeat.Stop()
	var since time.Time
	for failures := 0; ; {
		select {
		case <-ctx.Done():
			return
		case <-repeat.C:
			since = time.Time{}
		case <-to.added:
		}
		began, pause := time.Now(), minGap
		if err := s.claim(ctx, address, to, since); err == nil {
			since, failures = began, 0
		} else {
			since, failures = time.Time{}, failures+1
			pause = min(time.Duration(failures)*minGap, repeatInterval)
			signal(to.added)
			if failures == failuresBeforeLog {
				s.log.Info("cannot tell a server's agent about this member's sessions", "address", address, "err", err)
			}
		}
		sleep.For(ctx, pause)
	}
}

// claim sends the sessions that began at since or later, and forgets those that have ended.
func (s *Sender) claim(ctx context.Context, address string, to *server, since time.Time) error {
	q := Request{Member: s.member, Process: s.process}
	to.mu.Lock()
	now := time.Now()
	for pid, login := range to.mu.logins {
		if !login.Before(since) {
			q.Sessions = append(q.Sessions, Session{PID: pid, Age: now.Sub(login)})
		}
	}
	to.mu.Unlock()
	if len(q.Sessions) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, repeatInterval)
	defer cancel()
	response, err := s.send(ctx, address, q)
	to.mu.Lock()
	defer to.mu.Unlock()
	for _, pid := range response.Ended {
		if !to.mu.logins[pid].After(now) {
			delete(to.mu.logins, pid)
		}
	}
	return err
}
