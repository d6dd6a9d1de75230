package pool

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// fullServer is a fake server with its own connection limits. Its processes take exitTime/2 to exit.
type fullServer struct {
	mu struct {
		sync.Mutex
		limits map[limitScope]int // connection limit for each scope; a missing entry means no limit
		open   []User
		refuse error // if not nil, every login fails with this error
		tries  int
	}
}

func (s *fullServer) set(scope limitScope, limit int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.limits[scope] = limit
}

// leave frees the slot of a connection that does not belong to the pool.
func (s *fullServer) leave(u User) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.open = slices.Delete(s.mu.open, slices.Index(s.mu.open, u), slices.Index(s.mu.open, u)+1)
}

// enter occupies a slot, or returns the error that PostgreSQL would return.
func (s *fullServer) enter(u User) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.tries++
	if s.mu.refuse != nil {
		return s.mu.refuse
	}
	for scope, routine := range map[limitScope]string{limitServer: "InitPostgres", limitDatabase: "CheckMyDatabase", limitRole: "InitializeSessionUserId"} {
		limit, bounded := s.mu.limits[scope]
		n := 0
		for _, o := range s.mu.open {
			if scope.covers(u, o) {
				n++
			}
		}
		if bounded && n >= limit {
			return serverError("53300", routine)
		}
	}
	s.mu.open = append(s.mu.open, u)
	return nil
}

func serverError(code, routine string) *pgwire.ServerError {
	body := "SFATAL\x00C" + code + "\x00M" + code + "\x00R" + routine + "\x00\x00"
	return &pgwire.ServerError{Raw: pgwire.AppendMessage(nil, pgwire.ErrorResponse, []byte(body)), Code: code, Message: code}
}

func (s *fullServer) connect(_ context.Context, b cluster.Backend, _ *PrimaryTerm, r *Request) (*BackendConn, error) {
	if err := s.enter(r.User); err != nil {
		return nil, err
	}
	near, far := net.Pipe()
	go func() {
		var first [1]byte
		_, _ = io.ReadFull(far, first[:]) // wait for Terminate or EOF
		go func() { _, _ = io.Copy(io.Discard, far) }()
		<-time.After(exitTime / 2)
		s.leave(r.User)
		_ = far.Close()
	}()
	return newTestConn(near, func() bool { return true }, b, r), nil
}

// withFullServer runs f in a synctest bubble, with a pool that connects to a fullServer.
func withFullServer(t *testing.T, cfg Config, limits map[limitScope]int, f func(*testing.T, *pipePools, *fullServer)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &fullServer{}
		s.mu.limits = limits
		pp := &pipePools{stage: newFakeCluster(oneBackend(0))}
		pp.Pool = New(testSettings(cfg), testDeps(pp.stage, s.connect))
		ctx, stop := context.WithCancel(context.Background())
		ended := make(chan struct{})
		go func() {
			pp.Run(ctx)
			close(ended)
		}()
		f(t, pp, s)
		stop()
		<-ended
		advance(time.Second) // let the server's processes exit
	})
}

// requestOf returns a request for the given user and database.
func requestOf(user, database string) *Request {
	key := Key(user + "\x00" + database)
	return NewRequest(Requester{User: User{Name: user, Database: database}, Key: key, Basis: key})
}

// TestServerLimitIsShared checks that all clients make progress on the connections that the server allows,
// even if there are more clients than connections.
func TestServerLimitIsShared(t *testing.T) {
	for _, scope := range []limitScope{limitServer, limitDatabase, limitRole} {
		t.Run(fmt.Sprint(scope), func(t *testing.T) {
			cfg := transactionPool()
			cfg.Size = 5
			withFullServer(t, cfg, map[limitScope]int{scope: 2}, func(t *testing.T, pp *pipePools, s *fullServer) {
				var all sync.WaitGroup
				for range 20 {
					all.Go(func() {
						for range 10 {
							lc, err := pp.Acquire(t.Context(), pp.backend(0), testRequest("u"))
							if err != nil {
								t.Error(err)
								return
							}
							<-time.After(10 * time.Millisecond)
							pp.Release(lc, true)
						}
					})
				}
				all.Wait()
				if s.mu.tries > 20 {
					t.Errorf("%d logins in a second", s.mu.tries)
				}
				// The pool must discover that the limit was raised.
				s.set(scope, 5)
				var lent []*want
				for range 5 {
					lent = append(lent, pp.wantOn(0, testRequest("u")))
				}
				advance(2 * maxLoginPause)
				for _, w := range lent {
					if !w.done.Load() || w.err != nil {
						t.Fatalf("not served: %v", w.err)
					}
					pp.Release(w.lc, true)
				}
			})
		})
	}
}

// TestIdleConnectionsMakeRoom checks that idle connections never lock another user out. The pool must close
// the longest-idle connection that counts against the same limit, and no others.
func TestIdleConnectionsMakeRoom(t *testing.T) {
	for scope, goes := range map[limitScope]string{limitServer: "x/x", limitDatabase: "v/d", limitRole: "u/e"} {
		t.Run(fmt.Sprint(scope), func(t *testing.T) {
			withFullServer(t, Default(), map[limitScope]int{}, func(t *testing.T, pp *pipePools, s *fullServer) {
				for _, r := range []*Request{requestOf("x", "x"), requestOf("u", "e"), requestOf("v", "d"), requestOf("w", "d"), requestOf("u", "f")} {
					w := pp.wantOn(0, r)
					pp.Release(w.lc, true)
					advance(time.Second)
				}
				s.set(scope, map[limitScope]int{limitServer: 5, limitDatabase: 2, limitRole: 2}[scope])
				w := pp.wantOn(0, requestOf("u", "d"))
				advance(100 * time.Millisecond)
				if !w.done.Load() || w.err != nil {
					t.Fatalf("not served: %v", w.err)
				}
				there := map[string]bool{"x/x": true, "u/e": true, "v/d": true, "w/d": true, "u/f": true}
				for _, c := range pp.Conns() {
					delete(there, c.User+"/"+c.Database)
				}
				if len(there) != 1 || !there[goes] {
					t.Errorf("%v closed, want %s", there, goes)
				}
				pp.Release(w.lc, true)
			})
		})
	}
}

// TestServerWithoutASlot checks that a request to a full server receives the first slot that becomes free, or
// the server's error after the timeout.
func TestServerWithoutASlot(t *testing.T) {
	withFullServer(t, Default(), map[limitScope]int{limitServer: 1}, func(t *testing.T, pp *pipePools, s *fullServer) {
		other := User{Name: "psql"}
		if err := s.enter(other); err != nil {
			t.Fatal(err)
		}
		first := pp.wantOn(0, testRequest("u"))
		advance(5 * time.Second)
		if first.done.Load() {
			t.Fatalf("did not wait: %v", first.err)
		}
		s.leave(other)
		advance(Default().Wait / 4)
		if !first.done.Load() || first.err != nil {
			t.Fatalf("not served: %v", first.err)
		}
		second := pp.wantOn(0, testRequest("v"))
		advance(Default().Wait - time.Millisecond)
		if second.done.Load() {
			t.Fatalf("did not wait for pool.wait: %v", second.err)
		}
		advance(2 * time.Millisecond)
		if refused, ok := errors.AsType[*pgwire.ServerError](second.err); !ok || refused.Code != "53300" {
			t.Errorf("error %v, want the server's", second.err)
		}
		pp.Release(first.lc, true)
	})
}

// TestWhoIsLoggedInGoesOn checks that an error that blocks only new logins does not affect clients as long as
// a connection exists.
func TestWhoIsLoggedInGoesOn(t *testing.T) {
	for _, refused := range []error{
		serverError("28P01", "auth_failed"), serverError("28000", "ClientAuthentication"), serverError("42501", "CheckMyDatabase"),
		serverError("55000", "CheckMyDatabase"), &pgwire.Error{Code: "28P01"},
	} {
		withFullServer(t, transactionPool(), map[limitScope]int{}, func(t *testing.T, pp *pipePools, s *fullServer) {
			first := pp.wantOn(0, testRequest("u"))
			s.mu.Lock()
			s.mu.refuse = refused
			s.mu.Unlock()
			second := pp.wantOn(0, testRequest("u"))
			advance(time.Second)
			if second.done.Load() {
				t.Fatalf("did not wait for the connection that is there: %v", second.err)
			}
			pp.Release(first.lc, true)
			synctest.Wait()
			if !second.done.Load() || second.err != nil {
				t.Fatalf("not served: %v", second.err)
			}
			// Without a connection, the only reason to wait is a new password.
			third := pp.wantOn(0, testRequest("u"))
			second.lc.Close()
			advance(time.Second)
			if !pgwire.RefusesPassword(refused) {
				if !errors.Is(third.err, refused) {
					t.Errorf("error %v, want %v", third.err, refused)
				}
				return
			}
			newcomer := pp.ask(testRequest("v"), func(ctx context.Context) (*LeasedConn, error) {
				return pp.AcquireFirst(ctx, pp.backend(0), testRequest("v"))
			})
			if !errors.Is(newcomer.err, refused) {
				t.Errorf("a newcomer got %v, want %v", newcomer.err, refused)
			}
			advance(5 * time.Second)
			fourth := pp.wantOn(0, testRequest("u"))
			advance(4 * time.Second)
			if !errors.Is(third.err, refused) || fourth.done.Load() {
				t.Errorf("errors %v, %v; want %v after pool.wait", third.err, fourth.err, refused)
			}
			s.mu.Lock()
			s.mu.refuse = nil
			s.mu.Unlock()
			pp.Retry("u")
			synctest.Wait()
			if !fourth.done.Load() || fourth.err != nil {
				t.Fatalf("not served with the new password: %v", fourth.err)
			}
			pp.Release(fourth.lc, true)
		})
	}
}

// TestRefusalOfOneClient checks that an error about one client's startup parameters affects only that client.
func TestRefusalOfOneClient(t *testing.T) {
	withFullServer(t, transactionPool(), map[limitScope]int{}, func(t *testing.T, pp *pipePools, s *fullServer) {
		first := pp.wantOn(0, testRequest("u"))
		s.mu.Lock()
		s.mu.refuse = serverError("42501", "set_config_option")
		s.mu.Unlock()
		if second := pp.wantOn(0, testRequest("u")); !errors.Is(second.err, s.mu.refuse) {
			t.Errorf("error %v, want %v", second.err, s.mu.refuse)
		}
		pp.Release(first.lc, true)
	})
}
