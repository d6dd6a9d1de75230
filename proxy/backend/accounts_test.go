package backend

import (
	"context"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// TestEntryOf checks that entryOf returns the reason that PostgreSQL would report first.
func TestEntryOf(t *testing.T) {
	for _, test := range []struct {
		exists, invalid, allows, may bool
		want                         auth.Entry
	}{
		{false, false, false, false, auth.EntryNoDatabase},
		{true, true, false, false, auth.EntryInvalid},
		{true, false, false, false, auth.EntryNoConnections},
		{true, false, true, false, auth.EntryDenied},
		{true, false, true, true, auth.EntryAllowed},
	} {
		if got := entryOf(test.exists, test.invalid, test.allows, test.may); got != test.want {
			t.Errorf("%+v: %d", test, got)
		}
	}
}

// TestStandbyFillsGaps checks that a cached result from the primary takes precedence over a standby's, even
// if other names in the query need the standby. The standby may not yet have replayed the change that locked
// a role out.
func TestStandbyFillsGaps(t *testing.T) {
	shut, young := auth.AccountName{User: "shut", Database: "d"}, auth.AccountName{User: "young", Database: "d"}
	a := newAccountQueries(nil)
	a.mu.last[shut] = &auth.Access{Account: auth.Account{Role: 7, Database: 8}}
	q := &accountQuery{names: []auth.AccountName{shut, young}, found: make([]*auth.Access, 2)}
	if a.fillFromCache(q) {
		t.Error("nobody has asked for one of them yet")
	}
	a.deliver(q, []*auth.Access{
		{Account: auth.Account{Role: 7, Database: 8}, CanLogin: true},
		{Account: auth.Account{Role: 9, Database: 8}, CanLogin: true},
	}, false, time.Now())
	if q.found[0] != a.mu.last[shut] || q.found[1] == nil || q.found[1].Role != 9 {
		t.Errorf("found %+v and %+v", q.found[0], q.found[1])
	}
}

// TestSilentPrimaryKeepsOneLoginWaiting checks that after one login has timed out on the primary, later
// logins use the cache without waiting.
func TestSilentPrimaryKeepsOneLoginWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAccountQueries(newMonitor(&Connector{Patience: time.Minute}))
		name, known := auth.AccountName{User: "u", Database: "d"}, &auth.Access{}
		a.mu.running = true // simulates a query that never finishes
		a.mu.last[name] = known
		get := func() *auth.Access {
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			return a.get(ctx, name)
		}
		a.mu.primaryTimedOut = time.Now()
		if got := get(); got != known || !time.Now().Equal(a.mu.primaryTimedOut) {
			t.Errorf("got %+v after %v", got, time.Since(a.mu.primaryTimedOut))
		}
		a.mu.primaryTimedOut = a.mu.primaryTimedOut.Add(-time.Minute) // move the timeout far enough into the past that get waits again
		if got := get(); got != nil {
			t.Error("nobody waits for the primary any more")
		}
	})
}

// TestLookupWaitsForOnlyServer checks that a caller gives up after Patience only if a standby or a cached result
// could be used instead.
func TestLookupWaitsForOnlyServer(t *testing.T) {
	name := auth.AccountName{User: "u", Database: "d"}
	servers := []cluster.Backend{
		{Name: "h1", Address: "127.0.0.1:1", Status: cluster.StatusUp, Role: cluster.RolePrimary},
		{Name: "h2", Address: "127.0.0.1:2", Status: cluster.StatusUp, Role: cluster.RoleStandby},
	}
	for _, c := range []struct {
		name     string
		backends []cluster.Backend
		cached   bool
		want     time.Duration
	}{
		{"the only server", servers[:1], false, authQueryTimeout},
		{"a cached result", servers[:1], true, time.Second},
		{"a standby", servers, false, 2 * time.Second},
	} {
		connector := newTest(t, Config{TLS: TLSConfig{Mode: SSLDisable}, Monitor: MonitorConfig{User: "monitor"}})
		connector.deps.State = func() *cluster.State { return &cluster.State{Primary: "h1", Backends: c.backends} }
		connector.deps.Dial = func(ctx context.Context, _, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		if c.cached {
			connector.accounts.mu.last[name] = new(auth.Access)
		}
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			connector.Access(t.Context(), name)
			if got := time.Since(began); got != c.want {
				t.Errorf("%s: the lookup waited for %v, want %v", c.name, got, c.want)
			}
			connector.accounts.work.Wait()
		})
	}
}

// withSilentOwner returns a Connector whose only server is on DRBD and never accepts a connection.
func withSilentOwner(t *testing.T) *Connector {
	t.Helper()
	state := &cluster.State{
		Primary: "h1", Disk: &diskowner.Disk{Hosts: []string{"h1", "h2"}},
		Backends: []cluster.Backend{{Name: "h1", Address: "127.0.0.1:1", Status: cluster.StatusUp, Role: cluster.RolePrimary}},
	}
	c := newTest(t, Config{TLS: TLSConfig{Mode: SSLDisable}, Monitor: MonitorConfig{User: "monitor"}})
	c.deps.State = func() *cluster.State { return state }
	c.deps.Dial = func(ctx context.Context, _, _ string) (net.Conn, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return c
}

// holdLogin holds a login for up to 20 s.
func holdLogin(ctx context.Context, c *Connector, name auth.AccountName) {
	c.HoldLogin(ctx, name.User, 20*time.Second, time.Minute, func() *auth.Access { return c.Access(ctx, name) })
}

// TestCachedLookupBehindAnother checks that a lookup with a cached result, such as that of a console user, does not
// wait while another login gives a silent server more time.
func TestCachedLookupBehindAnother(t *testing.T) {
	console, other := auth.AccountName{User: "admin", Database: "pgproxy"}, auth.AccountName{User: "app", Database: "app"}
	for kind, result := range map[string]*auth.Access{"an outdated result": {}, "no result": nil} {
		for arrival := 100 * time.Millisecond; arrival < 12*time.Second; arrival += 700 * time.Millisecond {
			c, cached := withSilentOwner(t), new(auth.Access)
			c.accounts.mu.last[console], c.accounts.mu.last[other] = cached, result
			synctest.Test(t, func(t *testing.T) {
				var held sync.WaitGroup
				held.Go(func() { holdLogin(t.Context(), c, other) })
				time.Sleep(arrival)
				began := time.Now()
				got := c.Access(t.Context(), console)
				if waited := time.Since(began); got != cached || waited > c.Patience {
					t.Errorf("%v after a login with %s, the lookup returned %p after %v, want %p within %v",
						arrival, kind, got, waited, cached, c.Patience)
				}
				held.Wait()
				c.accounts.close()
			})
		}
	}
}

// TestLookupsLeftBehind checks that a held login leaves at most one query waiting, even if its name cannot share a
// query with other names, and that a shutdown waits for no query.
func TestLookupsLeftBehind(t *testing.T) {
	c, name := withSilentOwner(t), auth.AccountName{User: "zoë", Database: "app"}
	c.accounts.mu.last[name] = new(auth.Access)
	synctest.Test(t, func(t *testing.T) {
		holdLogin(t.Context(), c, name)
		c.accounts.mu.Lock()
		if n := len(c.accounts.mu.waiting); n > 1 {
			t.Errorf("%d queries are waiting, want at most 1", n)
		}
		c.accounts.mu.Unlock()
		began := time.Now()
		if c.accounts.close(); time.Since(began) != 0 {
			t.Errorf("close took %v, want 0s", time.Since(began))
		}
	})
}

// TestLookupAfterCacheIsCleared checks that a caller waits for its query if its cached result is dropped meanwhile.
func TestLookupAfterCacheIsCleared(t *testing.T) {
	c, name := withSilentOwner(t), auth.AccountName{User: "app", Database: "app"}
	c.accounts.mu.last[name] = new(auth.Access)
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		time.AfterFunc(c.Patience/2, c.accounts.forget)
		if got := c.Access(t.Context(), name); got != nil || time.Since(began) != authQueryTimeout {
			t.Errorf("the lookup returned %v after %v, want nil after %v", got, time.Since(began), authQueryTimeout)
		}
		c.accounts.close()
	})
}

// TestRecentAnswers checks that a cached result is reused only if it permits the login and no client has
// changed roles since.
func TestRecentAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAccountQueries(nil)
		name := auth.AccountName{User: "u", Database: "d"}
		for what, answer := range map[string]auth.Access{
			"no role":                   {Account: auth.Account{Database: 8}, CanLogin: true, Entry: auth.EntryAllowed},
			"no login":                  {Account: auth.Account{Role: 7, Database: 8}, Entry: auth.EntryAllowed},
			"no right":                  {Account: auth.Account{Role: 7, Database: 8}, CanLogin: true, Entry: auth.EntryDenied},
			"no database":               {Account: auth.Account{Role: 7}, CanLogin: true, Entry: auth.EntryNoDatabase},
			"unknown to the auth query": {Account: auth.Account{Role: 7, Database: 8}, CanLogin: true, Fresh: &auth.Role{}},
			"shut out by it":            {Account: auth.Account{Role: 7, Database: 8}, CanLogin: true, Fresh: &auth.Role{Exists: true}},
		} {
			answer.Asked = time.Now()
			a.mu.last[name] = &answer
			if a.recent(name, time.Second) != nil {
				t.Errorf("%s: the answer is used again", what)
			}
		}
		good := &auth.Access{Account: auth.Account{Role: 7, Database: 8}, CanLogin: true, Entry: auth.EntryAllowed, Asked: time.Now()}
		a.mu.last[name] = good
		<-time.After(time.Second - 1)
		if a.recent(name, time.Second) != good {
			t.Error("an answer that is young enough is asked for again")
		}
		<-time.After(1)
		if a.recent(name, time.Second) != nil {
			t.Error("an answer is used again that is too old")
		}
		a.noteChange()
		if a.recent(name, time.Hour) != nil {
			t.Error("an answer is used again although a client has changed roles since")
		}
	})
}

// TestNoteLogin checks that NULL is treated as an empty value and that a truncated row is ignored.
func TestNoteLogin(t *testing.T) {
	message, err := (&pgproto3.DataRow{Values: [][]byte{[]byte("7"), []byte("10"), {}, []byte("t"), nil, []byte("f"), nil}}).Encode(nil)
	if err != nil {
		t.Fatal(err)
	}
	row := message[pgwire.HeaderLen:]
	var c Conn
	for n := range len(row) {
		if c.noteLogin(row[:n]); c.Started != 0 || c.Account != (auth.Account{}) {
			t.Fatalf("%d bytes of the row: started %d, %+v", n, c.Started, c.Account)
		}
	}
	if c.noteLogin(row); c.Started != 7 || c.Account != (auth.Account{Role: 10, Super: true}) {
		t.Errorf("started %d, %+v", c.Started, c.Account)
	}
}
