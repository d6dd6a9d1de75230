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
	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// accountQueries looks up the current state of the role and database of each login, on a persistent
// connection of the monitor role. The state must be queried because pg_authid, pg_database and
// pg_db_role_setting are shared catalogs, whose changes fire no event trigger.
//
// While the primary responds in time, the method get returns the result of a query that was sent after get was
// called. Calls that arrive while a query is running share the next query. The method recent returns a cached
// result. accountQueries is safe for concurrent use.
type accountQueries struct {
	monitor *monitor
	work    sync.WaitGroup // tracks the goroutine that sends the queries

	mu struct {
		sync.Mutex
		waiting         []*accountQuery
		running, closed bool
		abort           context.CancelFunc                // aborts the running and waiting queries
		idleSince       time.Time                         // when running last became false
		last            map[auth.AccountName]*auth.Access // latest results from the primary; also used while it is unreachable
		primaryTimedOut time.Time                         // when a query to the primary last timed out
		overdue         chan struct{}                     // closed while a query has been waiting for the primary for Patience
		changed         time.Time                         // when a client last ran a command that may have changed a role or database
	}
	// The following fields are used only by the goroutine that sends the queries (accountQueries.run),
	// or with mu held while that goroutine is not running.
	conn *monitorSession // nil if no connection is open
	// authQueryFailure records when the auth query last failed, and under which settings.
	authQueryFailure struct {
		rules *Rules
		at    time.Time
	}
}

// monitorSession is a persistent connection of the monitor role. user and database are the names that its
// first query reported. They are kept to detect that either has been renamed.
type monitorSession struct {
	*MonitorConn
	user, database string
	origin         auth.Sighting // the server when the connection was opened; zero if it refused the query
}

// accountQuery is one query that looks up the accounts of several logins.
type accountQuery struct {
	names []auth.AccountName
	index map[auth.AccountName]int
	done  chan struct{}
	found []*auth.Access // results in the order of names, nil if unknown; written before done is closed
}

const (
	// maxAccounts limits the number of cached results. The cache is cleared when it is full.
	maxAccounts = 10_000
	// authQueryRetry is how long the lookups of roles and databases stop including the auth query in their
	// batch after it has failed. During that time, auth.Store runs the auth query separately.
	authQueryRetry = 10 * time.Second
	// maxAccountNames limits the number of accounts in one query.
	maxAccountNames = 1000
)

func newAccountQueries(m *monitor) *accountQueries {
	a := &accountQueries{monitor: m}
	a.mu.last = make(map[auth.AccountName]*auth.Access)
	return a
}

// get returns the current state of a role and database. If the primary is unreachable, it returns the last
// known state or, failing that, a standby's result if that permits the login. It returns nil if the state is
// unknown or ctx ends first.
//
// While a query to the primary is overdue, and for a short time after one has timed out, get returns a cached
// result without waiting, although it still queues a new query.
func (a *accountQueries) get(ctx context.Context, name auth.AccountName) *auth.Access {
	a.mu.Lock()
	if a.mu.closed {
		a.mu.Unlock()
		return nil
	}
	known, silent := a.mu.last[name], time.Since(a.mu.primaryTimedOut) < a.monitor.connector.Patience
	q, i := a.enqueue(name)
	if !a.mu.running {
		queries, abort := context.WithCancel(context.Background())
		a.mu.running, a.mu.abort, a.mu.overdue = true, abort, make(chan struct{})
		a.work.Go(func() { a.run(queries) })
	}
	overdue := a.mu.overdue
	a.mu.Unlock()
	if silent && known != nil {
		return known
	}
	for {
		select {
		case <-q.done:
			return q.found[i]
		case <-overdue:
			if known = a.cached(name); known != nil {
				return known
			}
			overdue = nil
		case <-ctx.Done():
			return nil
		}
	}
}

// recent returns the cached state of a role and database if it is younger than age and no client may have
// changed them since. The state must also permit the login, as must the auth query's result if there is one.
// Otherwise recent returns nil.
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

// noteChange records that a role or database may have changed, so that the method recent no longer returns
// results that were requested before now.
func (a *accountQueries) noteChange() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.changed = time.Now()
}

// forget drops the cached results.
func (a *accountQueries) forget() {
	a.mu.Lock()
	defer a.mu.Unlock()
	clear(a.mu.last)
}

// cached returns the latest result from the primary for name, or nil.
func (a *accountQueries) cached(name auth.AccountName) *auth.Access {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.last[name]
}

// enqueue adds name to a query that has not been sent yet, and returns that query and the index of name in
// it. The caller must hold a.mu.
func (a *accountQueries) enqueue(name auth.AccountName) (q *accountQuery, i int) {
	for _, q := range a.mu.waiting {
		if i, there := q.index[name]; there {
			return q, i
		}
	}
	// A non-ASCII name gets its own query, because the whole query fails if the name is invalid in the
	// server's encoding.
	if n := len(a.mu.waiting); n > 0 && isASCII(name.User) && isASCII(name.Database) {
		q = a.mu.waiting[n-1]
	}
	if q == nil || len(q.names) >= maxAccountNames || !isASCII(q.names[0].User) || !isASCII(q.names[0].Database) {
		q = &accountQuery{index: make(map[auth.AccountName]int), done: make(chan struct{})}
		a.mu.waiting = append(a.mu.waiting, q)
	}
	i = len(q.names)
	q.names, q.index[name] = append(q.names, name), i
	return q, i
}

func isASCII(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r == 0 || r >= utf8.RuneSelf })
}

// run executes the pending queries in order and returns when none is left.
func (a *accountQueries) run(ctx context.Context) {
	for {
		a.mu.Lock()
		if len(a.mu.waiting) == 0 {
			a.mu.running, a.mu.idleSince = false, time.Now()
			a.mu.Unlock()
			return
		}
		q := a.mu.waiting[0]
		a.mu.waiting = a.mu.waiting[1:]
		a.mu.Unlock()
		a.resolve(ctx, q)
		close(q.done)
	}
}

// resolve looks up the roles and databases of q on the primary and stores them in q.found. If there is no
// primary or the query fails, it uses cached results, and queries a standby for the rest. A standby may lag,
// so its results are used only if they permit the login.
func (a *accountQueries) resolve(ctx context.Context, q *accountQuery) {
	q.found = make([]*auth.Access, len(q.names))
	state := a.monitor.connector.deps.State()
	servers, limit := a.monitor.connector.toAsk(state), a.monitor.connector.Patience
	// A timeout aborts the monitor's own login, so a server that needs longer than Patience for that would never be
	// asked. The only server therefore gets more time; callers with a cached result do not wait that long.
	if len(servers) == 1 {
		limit = max(limit, authQueryTimeout)
	}
	for _, b := range servers {
		primary, asked := b.Name == state.Primary, time.Now()
		query := a.queryServer
		if primary {
			query = a.queryPrimary
		} else if a.fillFromCache(q) {
			return
		}
		found, err := query(ctx, b, q.names, limit)
		if err == nil {
			a.deliver(q, found, primary, asked)
			return
		}
		a.monitor.connector.deps.Log.Debug("could not look up roles", "backend", b.Name, "error", err)
	}
	a.fillFromCache(q)
}

// queryPrimary is queryServer for the primary. After Patience, it releases the callers of get that have a cached
// result, including those that wait for a later query.
func (a *accountQueries) queryPrimary(ctx context.Context, b cluster.Backend, names []auth.AccountName, limit time.Duration) ([]*auth.Access, error) {
	a.mu.Lock()
	overdue := a.mu.overdue
	a.mu.Unlock()
	asked, patience := time.Now(), a.monitor.connector.Patience
	timer := time.AfterFunc(patience, func() {
		a.monitor.primaryUnanswered.Store(true)
		close(overdue)
	})
	found, err := a.queryServer(ctx, b, names, limit)
	if !timer.Stop() {
		<-overdue // the timer's function has finished
		overdue = make(chan struct{})
	}
	a.monitor.primaryUnanswered.Store(unanswered(err))
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.overdue = overdue
	if err != nil && time.Since(asked) >= patience {
		a.mu.primaryTimedOut = time.Now()
	}
	return found, err
}

// deliver stores a server's results in q. Results from the primary are also cached. Results from a standby
// only fill in missing entries, and only if they permit the login.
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

// fillFromCache sets q.found to the cached results and reports whether every name had one.
func (a *accountQueries) fillFromCache(q *accountQuery) (all bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	all = true
	for i, name := range q.names {
		q.found[i] = a.mu.last[name]
		all = all && q.found[i] != nil
	}
	return all
}

// queryServer looks up names on b, waiting at most limit. It uses the persistent connection, and
// reconnects if that is broken or its role or database has been renamed.
func (a *accountQueries) queryServer(ctx context.Context, b cluster.Backend, names []auth.AccountName, limit time.Duration) ([]*auth.Access, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	t, err := a.monitor.term(b)
	if err != nil {
		return nil, err
	}
	rules := a.monitor.connector.rules.Load()
	if a.conn != nil && (a.conn.address != b.Address || a.conn.term != t || a.conn.rules != rules) {
		a.closeConn()
	}
	for again := 2; ; again-- {
		if a.conn == nil {
			conn, err := a.monitor.connect(ctx, b, t, rules.monitor.Database, limit)
			if isServerFull(err) { // monitor.runOn takes the connection back in the same way
				if idle := a.monitor.takeIdle(b.Address, rules.monitor.Database, t); idle != nil {
					conn, err = idle, nil
				}
			}
			if err != nil {
				return nil, err
			}
			a.conn = &monitorSession{MonitorConn: conn}
			// Logins work without the origin, but their sessions cannot follow a rename.
			if a.conn.origin, err = conn.locate(ctx); err != nil && (conn.IsClosed() || ctx.Err() != nil) {
				a.closeConn()
				return nil, err
			}
		}
		found, err := a.query(ctx, names)
		if err == nil || ctx.Err() != nil || a.conn != nil || again == 0 {
			return found, err
		}
	}
}

// accountSQL looks up pairs of role and database names. It requires search_path = pg_catalog. The subqueries
// use index scans, so their cost does not depend on the number of roles.
// position is the expression for the last column.
func accountSQL(position string) string {
	return `SELECT SESSION_USER::text, current_database()::text, r.oid, r.rolcanlogin, r.rolsuper, r.rolreplication, ` + readsVerifiersSQL + `,` +
		` d.oid, d.datallowconn, d.datconnlimit = -2, has_database_privilege(r.oid, d.oid, 'CONNECT'), ` + settingsSQL("r.oid", "d.oid") + `, ` + position +
		` FROM unnest($1::text[], $2::text[]) WITH ORDINALITY AS q (u, d, n)` +
		` LEFT JOIN LATERAL (SELECT oid, rolcanlogin, rolsuper, rolreplication FROM pg_roles WHERE rolname = q.u::name OFFSET 0) AS r ON true` +
		` LEFT JOIN LATERAL (SELECT oid, datallowconn, datconnlimit FROM pg_database WHERE datname = q.d::name OFFSET 0) AS d ON true` +
		` ORDER BY q.n`
}

var accountWithPositionSQL, accountWithoutPositionSQL = accountSQL(positionSQL), accountSQL("0")

// readsVerifiersSQL tests whether the role was directly granted EXECUTE on pgproxy.user_lookup, the function
// that returns password verifiers. A grant to PUBLIC does not count, because it is no reason to reject one
// particular role.
const readsVerifiersSQL = `EXISTS (SELECT FROM pg_proc AS p, aclexplode(p.proacl) AS a` +
	` WHERE p.proname = 'user_lookup' AND p.pronamespace = (SELECT oid FROM pg_namespace WHERE nspname = 'pgproxy') AND a.grantee = r.oid)`

var errRenamed = errors.New("the monitor's role or database has been renamed")

// query looks up names on the persistent connection, and closes the connection if it has become unusable. It
// sends the auth query in the same batch, unless that failed recently or needs another database, so that a
// password change takes effect immediately.
func (a *accountQueries) query(ctx context.Context, names []auth.AccountName) ([]*auth.Access, error) {
	if a.conn.rules.separateAuthDatabase() || a.conn.rules == a.authQueryFailure.rules && time.Since(a.authQueryFailure.at) < authQueryRetry {
		return a.queryWith(ctx, names, nil)
	}
	var users []string
	for _, n := range names {
		if auth.Queryable(n.User) && !a.conn.rules.users.Decides(n.User) && !slices.Contains(users, n.User) {
			users = append(users, n.User)
		}
	}
	if users == nil {
		return a.queryWith(ctx, names, nil)
	}
	rules := a.conn.rules
	short, cancel := context.WithTimeout(ctx, a.monitor.connector.Patience/4)
	found, err := a.queryWith(short, names, users)
	cancel()
	if err == nil {
		rules.noteAuthQuery(nil)
	}
	if err == nil || errors.Is(err, errRenamed) {
		return found, err
	}
	// Leave the auth query out of the batch for a while. A custom auth.query may be too slow to run with
	// every lookup.
	a.authQueryFailure.rules, a.authQueryFailure.at = rules, time.Now()
	if a.conn == nil || ctx.Err() != nil {
		return nil, err
	}
	return a.queryWith(ctx, names, nil)
}

// queryWith looks up names and, in the same batch, runs the auth query for users.
func (a *accountQueries) queryWith(ctx context.Context, names []auth.AccountName, users []string) ([]*auth.Access, error) {
	all, databases := make([]string, len(names)), make([]string, len(names))
	for i, n := range names {
		all[i], databases[i] = n.User, n.Database
	}
	var batch pgx.Batch
	sql := accountWithPositionSQL
	if a.conn.origin.Timeline == 0 {
		sql = accountWithoutPositionSQL
	}
	batch.Queue(sql, all, databases)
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
		a.monitor.closeIdle()
	case users == nil && sql == accountWithPositionSQL && pgprobe.Unavailable(err) != "":
		a.closeConn() // the next connection finds out whether the WAL functions still work
	case err != nil:
		return nil, a.handleError(err)
	}
	return found, err
}

// noteRole attaches role, the result of the auth query, to every entry of found that has the same user name.
// The auth query returns no OID, so that is taken from the entry, which was read in the same snapshot.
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

// read parses the result of accountSQL.
func (a *accountQueries) read(rows pgx.Rows, names []auth.AccountName) ([]*auth.Access, error) {
	defer rows.Close()
	found := make([]*auth.Access, 0, len(names))
	var monitor, at string
	seen := a.conn.origin
	for rows.Next() {
		var role, database *uint32
		var canLogin, super, replicates, readsVerifiers, allows, invalid, connect *bool
		var settings *string
		if err := rows.Scan(&monitor, &at, &role, &canLogin, &super, &replicates, &readsVerifiers, &database, &allows, &invalid, &connect, &settings, &seen.LSN); err != nil {
			return nil, err
		}
		f := &auth.Access{
			CanLogin: isTrue(canLogin), Entry: entryOf(database != nil, isTrue(invalid), isTrue(allows), isTrue(connect)),
			Replicates: isTrue(replicates), ReadsVerifiers: isTrue(readsVerifiers),
		}
		if role != nil {
			f.Role, f.Super = *role, isTrue(super)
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
		return nil, fmt.Errorf("server returned %d rows for %d names", len(found), len(names))
	}
	for i, f := range found {
		f.User, f.Provenance, seen.Names = names[i].User, new(auth.Provenance), names[i]
		f.Provenance.Note(seen)
		f.Requery = a.conn.rules.separateAuthDatabase()
	}
	if a.conn.user == "" {
		a.conn.user, a.conn.database = monitor, at
	}
	if a.conn.user != monitor || a.conn.database != at {
		return nil, errRenamed
	}
	return found, nil
}

func isTrue(b *bool) bool { return b != nil && *b }

// entryOf returns the first reason that PostgreSQL would give for rejecting a connection to a database, or
// auth.EntryAllowed.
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

// handleError drops the persistent connection if it is broken, and returns err with context.
func (a *accountQueries) handleError(err error) error {
	if a.conn.IsClosed() {
		a.conn = nil
	}
	return fmt.Errorf("look up roles: %w", err)
}

func (a *accountQueries) closeConn() {
	a.conn.Close()
	a.conn = nil
}

// closeUnused closes the connection if it has been idle for at least d.
func (a *accountQueries) closeUnused(d time.Duration) {
	if conn := a.takeUnused(d); conn != nil {
		conn.Close()
	}
}

// handOver passes the connection to the monitor's other lookups if it is idle.
func (a *accountQueries) handOver() {
	if conn := a.takeUnused(0); conn != nil {
		a.monitor.keep(conn.MonitorConn)
	}
}

// takeUnused removes and returns the connection if it has been idle for at least d. Otherwise it returns nil.
func (a *accountQueries) takeUnused(d time.Duration) (conn *monitorSession) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.mu.running && time.Since(a.mu.idleSince) >= d {
		conn, a.conn = a.conn, nil
	}
	return conn
}

// close aborts the queries and closes the connection. Later lookups return nil.
func (a *accountQueries) close() {
	a.mu.Lock()
	a.mu.closed = true
	if a.mu.running {
		a.mu.abort()
	}
	a.mu.Unlock()
	a.work.Wait()
	a.closeUnused(0)
}
