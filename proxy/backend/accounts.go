package backend

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// accountQueries asks what the role and the database of each login are now, on a connection
// that the monitor keeps: pg_authid, pg_database and pg_db_role_setting are shared catalogs, of
// whose changes no trigger tells. get returns the answer to a query that was sent after
// the call; calls while one is under way share the next. recent returns the answer of a moment ago. It is safe for
// concurrent use.
type accountQueries struct {
	monitor *monitor
	work    sync.WaitGroup // run

	mu struct {
		sync.Mutex
		waiting []*accountQuery
		running bool
		last    map[auth.AccountName]*auth.Access // the answers of a primary, for when it cannot be asked
		silent  time.Time                         // when a primary was last given up that had not answered in time
		changed time.Time                         // when a client has changed what earlier answers may be about
	}
	// Of who runs the queries:
	conn       *monitorSession // nil: none is open
	unanswered struct {        // the auth query has failed by these rules
		rules *Rules
		at    time.Time
	}
}

// monitorSession is a kept connection, and as whom it was logged in.
type monitorSession struct {
	*MonitorConn
	user, database string
}

// accountQuery is one query for several logins.
type accountQuery struct {
	names []auth.AccountName
	index map[auth.AccountName]int
	done  chan struct{}
	found []*auth.Access // written before done is closed; in the order of names; nil: not known
}

const (
	// maxAccounts bounds the answers that are remembered; with more, all are forgotten.
	maxAccounts = 10_000
	// authQueryRetry is for how long the auth query is left to auth.Store after it has failed here.
	authQueryRetry = 10 * time.Second
	// maxAccountNames bounds the names in one query.
	maxAccountNames = 1000
)

func newAccountQueries(m *monitor) *accountQueries {
	a := &accountQueries{monitor: m}
	a.mu.last = make(map[auth.AccountName]*auth.Access)
	return a
}

// get returns what a role and a database are now, or were when the primary could be asked
// last; nil: nobody knows. While the primary is silent only the first login waits for it: the
// others have it asked again, and go on by what is known.
func (a *accountQueries) get(ctx context.Context, name auth.AccountName) *auth.Access {
	a.mu.Lock()
	known, silent := a.mu.last[name], time.Since(a.mu.silent) < a.monitor.to.Patience
	q, i := a.enqueue(name)
	if !a.mu.running {
		a.mu.running = true
		a.work.Go(a.run)
	}
	a.mu.Unlock()
	if silent && known != nil {
		return known
	}
	select {
	case <-q.done:
		return q.found[i]
	case <-ctx.Done():
		return nil
	}
}

// recent returns what the primary has answered within that time, if it lets the role in, and so does the auth query;
// otherwise nil.
func (a *accountQueries) recent(name auth.AccountName, age time.Duration) *auth.Access {
	a.mu.Lock()
	defer a.mu.Unlock()
	f := a.mu.last[name]
	letIn := f != nil && f.Admits() && (f.Fresh == nil || f.Fresh.Exists && f.Fresh.CanLogin)
	if letIn && time.Since(f.Asked) < age && f.Asked.After(a.mu.changed) {
		return f
	}
	return nil
}

// noteChange has recent return no answer of before.
func (a *accountQueries) noteChange() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.changed = time.Now()
}

// known returns what the primary has answered last, or nil.
func (a *accountQueries) known(name auth.AccountName) *auth.Access {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.last[name]
}

// enqueue puts a name into the query that is sent next, or one behind it. The lock is held.
func (a *accountQueries) enqueue(name auth.AccountName) (q *accountQuery, i int) {
	// A name that the server's encoding does not have fails its query, which is then its own.
	if n := len(a.mu.waiting); n > 0 && isASCII(name.User) && isASCII(name.Database) {
		q = a.mu.waiting[n-1]
	}
	if q == nil || len(q.names) >= maxAccountNames || !isASCII(q.names[0].User) || !isASCII(q.names[0].Database) {
		q = &accountQuery{index: make(map[auth.AccountName]int), done: make(chan struct{})}
		a.mu.waiting = append(a.mu.waiting, q)
	}
	i, there := q.index[name]
	if !there {
		i = len(q.names)
		q.names, q.index[name] = append(q.names, name), i
	}
	return q, i
}

func isASCII(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r == 0 || r >= utf8.RuneSelf })
}

// run runs the queries for which somebody waits, one after the other.
func (a *accountQueries) run() {
	for {
		a.mu.Lock()
		if len(a.mu.waiting) == 0 {
			a.mu.running = false
			a.mu.Unlock()
			return
		}
		q := a.mu.waiting[0]
		a.mu.waiting = a.mu.waiting[1:]
		a.mu.Unlock()
		a.answer(q)
		close(q.done)
	}
}

// answer asks the primary. Without one, or where that fails, what a primary said last counts; else
// what a standby knows: it may be behind, so that it refuses nobody.
func (a *accountQueries) answer(q *accountQuery) {
	q.found = make([]*auth.Access, len(q.names))
	state := a.monitor.to.deps.State()
	for _, b := range usable(state) {
		primary, asked := b.Name == state.Primary, time.Now()
		if !primary && a.recall(q) {
			return
		}
		found, err := a.ask(b, q.names)
		if err == nil {
			a.deliver(q, found, primary, asked)
			return
		}
		a.monitor.to.deps.Log.Debug("roles not looked up", "backend", b.Name, "error", err)
		if primary && time.Since(asked) >= a.monitor.to.Patience {
			a.mu.Lock()
			a.mu.silent = time.Now()
			a.mu.Unlock()
		}
	}
	a.recall(q)
}

// deliver gives out what a server has answered; a standby only fills the gaps.
func (a *accountQueries) deliver(q *accountQuery, found []*auth.Access, primary bool, asked time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.mu.last)+len(found) > maxAccounts {
		clear(a.mu.last)
	}
	for i, f := range found {
		f.Asked = asked
		switch {
		case primary:
			a.mu.last[q.names[i]] = f
		case q.found[i] != nil || !f.Admits():
			continue
		}
		q.found[i] = f
	}
}

// recall gives out what was known last; true: that is enough for all.
func (a *accountQueries) recall(q *accountQuery) (all bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	all = true
	for i, name := range q.names {
		q.found[i] = a.mu.last[name]
		all = all && q.found[i] != nil
	}
	return all
}

// ask asks one server, for Connector.Patience at most: on the kept connection, and when that is broken
// or belongs to another role or database by now, on a new one.
func (a *accountQueries) ask(b cluster.Backend, names []auth.AccountName) ([]*auth.Access, error) {
	ctx, cancel := context.WithTimeout(context.Background(), a.monitor.to.Patience)
	defer cancel()
	t, err := a.monitor.to.deps.Term(b)
	if err != nil {
		return nil, err
	}
	rules := a.monitor.to.rules.Load()
	if a.conn != nil && (a.conn.address != b.Address || a.conn.term != t || a.conn.rules != rules) {
		a.closeConn()
	}
	for again := 2; ; again-- {
		if a.conn == nil {
			conn, err := a.monitor.connect(ctx, b, t, rules.monitor.Database, a.monitor.to.Patience)
			if err != nil {
				return nil, err
			}
			a.conn = &monitorSession{MonitorConn: conn}
		}
		found, err := a.query(ctx, names)
		if err == nil || ctx.Err() != nil || a.conn != nil || again == 0 {
			return found, err
		}
	}
}

// accountSQL asks for each pair of names. search_path is pg_catalog. The subqueries find rows
// by their index, however many roles there are.
var accountSQL = `SELECT SESSION_USER::text, current_database()::text, r.oid, r.rolcanlogin, r.rolsuper, r.rolreplication, ` + readsVerifiersSQL + `,` +
	` d.oid, d.datallowconn, d.datconnlimit = -2, has_database_privilege(r.oid, d.oid, 'CONNECT'), ` + settingsSQL("r.oid", "d.oid") +
	` FROM unnest($1::text[], $2::text[]) WITH ORDINALITY AS q (u, d, n)` +
	` LEFT JOIN LATERAL (SELECT oid, rolcanlogin, rolsuper, rolreplication FROM pg_roles WHERE rolname = q.u::name OFFSET 0) AS r ON true` +
	` LEFT JOIN LATERAL (SELECT oid, datallowconn, datconnlimit FROM pg_database WHERE datname = q.d::name OFFSET 0) AS d ON true` +
	` ORDER BY q.n`

// readsVerifiersSQL tells if a role itself was given the right to call the lookup function. What everybody may do
// is no reason to keep one out.
const readsVerifiersSQL = `EXISTS (SELECT FROM pg_proc AS p, aclexplode(p.proacl) AS a` +
	` WHERE p.proname = 'user_lookup' AND p.pronamespace = (SELECT oid FROM pg_namespace WHERE nspname = 'pgproxy') AND a.grantee = r.oid)`

var errRenamed = errors.New("the monitor's role or database is another one now")

// query asks on the kept connection, which it closes where that is of no use any more. The auth query goes with
// it where that works, so that a password counts as soon as it was changed.
func (a *accountQueries) query(ctx context.Context, names []auth.AccountName) ([]*auth.Access, error) {
	if a.conn.rules == a.unanswered.rules && time.Since(a.unanswered.at) < authQueryRetry {
		return a.queryWith(ctx, names, nil)
	}
	var users []string
	for _, n := range names {
		if auth.Queryable(n.User) && !slices.Contains(users, n.User) {
			users = append(users, n.User)
		}
	}
	rules := a.conn.rules
	short, cancel := context.WithTimeout(ctx, a.monitor.to.Patience/4)
	found, err := a.queryWith(short, names, users)
	cancel()
	if err == nil || errors.Is(err, errRenamed) {
		return found, err
	}
	a.unanswered.rules, a.unanswered.at = rules, time.Now() // an operator's own query may take its time
	if a.conn == nil || ctx.Err() != nil {
		return nil, err
	}
	return a.queryWith(ctx, names, nil)
}

// queryWith asks for accounts, and runs the auth query for these users.
func (a *accountQueries) queryWith(ctx context.Context, names []auth.AccountName, users []string) ([]*auth.Access, error) {
	all, databases := make([]string, len(names)), make([]string, len(names))
	for i, n := range names {
		all[i], databases[i] = n.User, n.Database
	}
	var batch pgx.Batch
	batch.Queue(accountSQL, all, databases)
	for _, user := range users {
		batch.Queue(a.conn.rules.authQuery, user)
	}
	answers := a.conn.SendBatch(ctx, &batch)
	rows, err := answers.Query()
	var found []*auth.Access
	if err == nil {
		found, err = a.read(rows, names)
	}
	for _, user := range users {
		if err != nil {
			break
		}
		var role auth.Role
		if role, err = readRole(answers.QueryRow(), user); err == nil {
			noteRole(&role, names, found)
		}
	}
	if fail := answers.Close(); err == nil {
		err = fail
	}
	switch {
	case errors.Is(err, errRenamed):
		a.closeConn()
		a.monitor.closeKept()
	case err != nil:
		return nil, a.failed(err)
	}
	return found, err
}

// noteRole notes what the auth query says in the accounts of that role. OIDs are from the same snapshot.
func noteRole(role *auth.Role, names []auth.AccountName, found []*auth.Access) {
	for i, n := range names {
		if n.User == role.Name {
			if role.Exists {
				role.OID = found[i].Role
			}
			found[i].Fresh = role
		}
	}
}

// read reads the answer to accountSQL.
func (a *accountQueries) read(rows pgx.Rows, names []auth.AccountName) ([]*auth.Access, error) {
	defer rows.Close()
	found := make([]*auth.Access, 0, len(names))
	var monitor, at string
	for rows.Next() {
		var role, database *uint32
		var canLogin, super, replicates, readsVerifiers, allows, invalid, connect *bool
		var settings *string
		if err := rows.Scan(&monitor, &at, &role, &canLogin, &super, &replicates, &readsVerifiers, &database, &allows, &invalid, &connect, &settings); err != nil {
			return nil, err
		}
		f := &auth.Access{
			CanLogin: is(canLogin), Entry: entryOf(database != nil, is(invalid), is(allows), is(connect)),
			Replicates: is(replicates), ReadsVerifiers: is(readsVerifiers),
		}
		if role != nil {
			f.Role, f.Super = *role, is(super)
		}
		if database != nil {
			f.Database = *database
		}
		if settings != nil {
			f.Settings = *settings
		}
		found = append(found, f)
	}
	if err := rows.Err(); err != nil {
		return nil, err
	}
	if len(found) != len(names) {
		return nil, fmt.Errorf("%d answers for %d names", len(found), len(names))
	}
	if a.conn.user == "" {
		a.conn.user, a.conn.database = monitor, at
	}
	if a.conn.user != monitor || a.conn.database != at {
		return nil, errRenamed
	}
	return found, nil
}

func is(b *bool) bool { return b != nil && *b }

// entryOf returns what PostgreSQL says first, of all that may keep a role out of a database.
func entryOf(exists, invalid, allowsConnections, mayConnect bool) auth.Entry {
	switch {
	case !exists:
		return auth.EntryNoDatabase
	case invalid:
		return auth.EntryInvalid
	case !allowsConnections:
		return auth.EntryNoConnections
	case !mayConnect:
		return auth.EntryDenied
	}
	return auth.EntryAllowed
}

// failed closes a connection that is broken.
func (a *accountQueries) failed(err error) error {
	if a.conn.IsClosed() {
		a.conn = nil
	}
	return fmt.Errorf("look up roles: %w", err)
}

func (a *accountQueries) closeConn() {
	a.conn.Close()
	a.conn = nil
}

// close waits for the query under way and closes the connection. Nobody asks any more.
func (a *accountQueries) close() {
	a.work.Wait()
	if a.conn != nil {
		a.closeConn()
	}
}
