package proxy

import (
	"cmp"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgaddr"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
	"github.com/pgproxy/pgproxy/proxy/internal/route"
	"github.com/pgproxy/pgproxy/proxy/internal/stats"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// consoleRows returns the rows for one of PgBouncer's SHOW commands. docs/migrate-pgbouncer.md describes the
// values. Anything that has no equivalent in pgproxy is reported as 0, "" or an empty result.
func (s *Server) consoleRows(show string) [][]any {
	switch show {
	case "POOLS":
		return s.consolePools()
	case "CLIENTS":
		return s.consoleClientRows()
	case "SERVERS":
		return s.consoleServers()
	case "SOCKETS", "ACTIVE_SOCKETS":
		return s.consoleSockets(show == "ACTIVE_SOCKETS")
	case "STATS", "STATS_TOTALS", "STATS_AVERAGES", "TOTALS":
		return s.consoleStats(show)
	case "DATABASES":
		return s.consoleDatabases()
	case "USERS":
		return s.consoleUsers()
	case "LISTS":
		return s.consoleLists()
	case "CONFIG":
		return s.consoleConfig()
	case "STATE":
		return [][]any{{"active", "yes"}, {"paused", yesOrNo(s.paused.Load())}}
	case "VERSION":
		ours, _, _ := strings.Cut(s.version, ",")
		return [][]any{{"PgBouncer 1.26.0 (" + ours + ")"}}
	}
	return nil
}

func yesOrNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

func oneIf(b bool) int {
	if b {
		return 1
	}
	return 0
}

// waitingSince returns the monotonic time since which the session has been waiting for a server, or 0 if it
// is not waiting.
func (s *clientSession) waitingSince() int64 {
	if since := s.io.waitsSince.Load(); since != 0 {
		return since
	}
	if a := s.activity(); a.state == stateQueued {
		return a.since
	}
	return 0
}

// consolePool is a pool in PgBouncer's sense: the clients and connections of one role in one database, across
// all servers.
type consolePool struct {
	mode             pool.Mode
	clients, waiting int
	longest          time.Duration // longest current wait of a client
	servers          pool.Info     // connection counts, summed over all servers
}

func (p *consolePool) open() int {
	return p.servers.Used + p.servers.Idle + p.servers.Cleaning + p.servers.Opening
}

// consoleName returns the name under which the console shows a database of this cluster. With several clusters it
// begins with the cluster, because exporters expect PgBouncer's columns and unique rows.
func (u *Upstream) consoleName(database string) string {
	if len(u.server.upstreams()) == 1 {
		return database
	}
	return u.name + "/" + database
}

// consolePoolStats returns the pools of all clusters, by the role on the servers and the consoleName.
func (s *Server) consolePoolStats() map[userDatabase]*consolePool {
	all := make(map[userDatabase]*consolePool)
	now := monotonic.Now()
	for _, u := range s.upstreams() {
		of := func(user, database string, mode pool.Mode) *consolePool {
			key := userDatabase{user, u.consoleName(database)}
			if all[key] == nil {
				all[key] = &consolePool{mode: mode}
			}
			return all[key]
		}
		for _, cs := range u.all() {
			p := of(cs.client.role(), cs.client.Database, cs.client.poolMode())
			if since := cs.waitingSince(); since != 0 {
				p.waiting++
				p.longest = max(p.longest, time.Duration(now-since))
			} else {
				p.clients++
			}
		}
		for _, i := range u.cluster.Pools.Users() {
			p := &of(i.User, i.Database, i.Mode).servers
			p.Used += i.Used
			p.Idle += i.Idle
			p.Cleaning += i.Cleaning
			p.Opening += i.Opening
		}
	}
	return all
}

func (s *Server) consolePools() (rows [][]any) {
	all := s.consolePoolStats()
	for _, key := range slices.SortedFunc(maps.Keys(all), func(a, b userDatabase) int {
		return cmp.Or(strings.Compare(a.database, b.database), strings.Compare(a.user, b.user))
	}) {
		p := all[key]
		rows = append(rows, []any{
			key.database, key.user, p.clients, p.waiting, 0, 0, p.servers.Used, 0, 0, p.servers.Idle, 0, p.servers.Cleaning, p.servers.Opening,
			int(p.longest / time.Second), int(p.longest % time.Second / time.Microsecond), string(p.mode), nil,
		})
	}
	return append(rows, []any{consoleDatabase, consoleDatabase, len(s.consoles.list()), 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, "statement", nil})
}

// consoleTime formats t as PgBouncer does.
func consoleTime(t time.Time) string { return t.UTC().Format(time.DateTime + " UTC") }

// shortID truncates an ID to fit PgBouncer's int4 column "id". The column "ptr" has the full ID.
func shortID(id uint64) int { return int(id & (1<<31 - 1)) }

func (s *Server) consoleClientRows() (rows [][]any) {
	row := func(c *client, database string, id uint64, state string, began, requested time.Time, waited time.Duration, link string) {
		host, port := "unix", 0
		if c.Remote.IsValid() {
			host, port = c.Remote.Addr().Unmap().String(), int(c.Remote.Port())
		}
		localHost, localPort := "", 0
		if local, ok := c.raw.LocalAddr().(*net.TCPAddr); ok && local != nil {
			localHost, localPort = local.IP.String(), local.Port
		}
		rows = append(rows, []any{
			"C", c.User, database, "none", state, host, port, localHost, localPort, consoleTime(began), consoleTime(requested),
			int(waited / time.Second), int(waited % time.Second / time.Microsecond), 0, strconv.FormatUint(id, 10), link, 0, "", c.application, 0, shortID(id),
		})
	}
	now := monotonic.Now()
	for _, cs := range s.allSessions() {
		state, link, waited := "idle", "", time.Duration(0)
		if serverConn := cs.anyServerConn(); serverConn != nil {
			state, link = "active", strconv.FormatUint(serverConn.ID, 10)
		}
		if since := cs.waitingSince(); since != 0 {
			state, waited = "waiting", time.Duration(now-since)
		}
		row(cs.client, cs.upstream.consoleName(cs.client.Database), cs.id, state, cs.began, time.Now().Add(time.Duration(cs.activity().since-now)), waited, link)
	}
	for _, k := range s.consoles.list() {
		row(k.client, k.Database, k.id, "active", k.began, time.Now().Add(-k.idleTime()), 0, "")
	}
	return rows
}

// anyServerConn returns one of the session's server connections, or nil if it has none.
func (s *clientSession) anyServerConn() *pool.BackendConn {
	s.mu.Lock()
	defer s.mu.Unlock()
	for slot := core.Primary; slot <= core.Standby; slot++ {
		if sv := s.mu.servers[slot]; sv != nil {
			return sv.serverConn.BackendConn
		}
	}
	return nil
}

func (s *Server) consoleServers() (rows [][]any) {
	for _, u := range s.upstreams() {
		rows = append(rows, u.serverRows()...)
	}
	return rows
}

// serverRows returns the cluster's rows of SHOW SERVERS.
func (u *Upstream) serverRows() (rows [][]any) {
	users := make(map[uint64]*clientSession) // keyed by the ID of the server connection
	for _, cs := range u.all() {
		if serverConn := cs.anyServerConn(); serverConn != nil {
			users[serverConn.ID] = cs
		}
	}
	state := u.cluster.State()
	for _, c := range u.cluster.Pools.Conns() {
		host, port := "", 0
		if b := state.Backend(c.Backend); b != nil {
			host, port = hostAndPort(b.Address)
		}
		does, since, link, application := "idle", c.IdleSince, "", ""
		if c.Lent {
			does = "active"
			if cs := users[c.ID]; cs != nil {
				link, application = strconv.FormatUint(cs.id, 10), cs.client.application
			}
		}
		if since.IsZero() {
			since = c.Created
		}
		rows = append(rows, []any{
			"S", c.User, u.consoleName(c.Database), "none", does, host, port, "", 0, consoleTime(c.Created), consoleTime(since),
			0, 0, 0, strconv.FormatUint(c.ID, 10), link, int(c.PID), "", application, 0, shortID(c.ID),
		})
	}
	return rows
}

// consoleSockets returns the rows of SHOW CLIENTS and SHOW SERVERS, extended with zeros for PgBouncer's
// buffer positions.
func (s *Server) consoleSockets(onlyActive bool) (rows [][]any) {
	const state = 4 // index of the column "state"
	for _, row := range slices.Concat(s.consoleClientRows(), s.consoleServers()) {
		if !onlyActive || row[state] != "idle" {
			rows = append(rows, append(row, 0, 0, 0, 0, 0, 0, 0))
		}
	}
	return rows
}

func hostAndPort(address string) (host string, port int) {
	a, _ := pgaddr.Parse(address) // the address was validated when the configuration was loaded
	port, _ = strconv.Atoi(a.Port)
	return a.Host, port
}

// consoleTotals lists the row names of SHOW TOTALS, without their prefixes total_ and avg_.
var consoleTotals = strings.Fields(`server_assignment_count xact_count query_count client_bytes server_bytes xact_time query_time wait_time
	ps_client_parse_count ps_server_parse_count ps_bind_count client_login_count`)

// consoleDatabasesInUse yields the consoleName and the state of each database that clients have used.
func (s *Server) consoleDatabasesInUse(yield func(string, *upstream.Database) bool) {
	for _, u := range s.upstreams() {
		for _, d := range u.cluster.Databases() {
			if !yield(u.consoleName(d.Name), d) {
				return
			}
		}
	}
}

func (s *Server) consoleStats(show string) (rows [][]any) {
	var total, average stats.DatabaseTotals
	for name, d := range s.consoleDatabasesInUse {
		totals, averages := d.Stats.Report()
		row := []any{name}
		if show != "STATS_AVERAGES" {
			row = append(row, totals.Values()...)
		}
		if show != "STATS_TOTALS" {
			row = append(row, averages.Values()...)
		}
		rows = append(rows, row)
		for stat := range total {
			total[stat] += totals[stat]
			average[stat] += averages[stat]
		}
	}
	if show != "TOTALS" {
		return rows
	}
	rows = nil
	for i, v := range total.Values() {
		rows = append(rows, []any{"total_" + consoleTotals[i], v})
	}
	for i, v := range average.Values() {
		rows = append(rows, []any{"avg_" + consoleTotals[i], v})
	}
	return rows
}

// limitsFor returns the entry of `limits` whose user and database equal the arguments exactly. If there is
// none, it returns an entry with no limits.
func (u *Upstream) limitsFor(user, database string) LimitConfig {
	for _, l := range u.cfg.Load().Limits {
		if l.User == user && l.Database == database {
			return l
		}
	}
	return LimitConfig{}
}

func (s *Server) consoleDatabases() (rows [][]any) {
	clients, servers := make(map[string]int), make(map[string]int)
	for key, p := range s.consolePoolStats() {
		clients[key.database] += p.clients + p.waiting
		servers[key.database] += p.open()
	}
	listed := make(map[string]bool)
	add := func(u *Upstream, name, database string, r *route.Route) {
		if listed[name] {
			return
		}
		listed[name] = true
		cfg, state, bounds, pooled := u.poolFor(r), u.cluster.State(), u.limitsFor("", database), u.consoleName(database)
		host, port := "", 0
		if b := state.Backend(state.Primary); b != nil {
			host, port = hostAndPort(b.Address)
		}
		var role any // NULL unless the route has a fixed role
		if r.Role != "" {
			role = r.Role
		}
		rows = append(rows, []any{
			name, host, port, database, role, cfg.Size, cfg.Min, 0, int(cfg.Lifetime / time.Second), string(cfg.Mode), nil,
			bounds.MaxConnections, servers[pooled], bounds.MaxClients, clients[pooled], oneIf(u.paused.Load()), 0,
		})
	}
	// List the names that routes define, and then the other databases in use.
	for _, r := range s.routes.Load().table.All() {
		if alias, ok := r.Alias(); ok && !r.Refuse {
			if u := s.upstreamNamed(r.Cluster); u != nil {
				add(u, u.consoleName(alias), cmp.Or(r.DBName, alias), r)
			}
		}
	}
	for _, u := range s.upstreams() {
		for _, d := range u.cluster.Databases() {
			add(u, u.consoleName(d.Name), d.Name, cmp.Or(s.routes.Load().table.Find(route.Login{Database: d.Name}), mainRoute))
		}
	}
	return append(rows, []any{consoleDatabase, nil, 0, consoleDatabase, consoleDatabase, 0, 0, 0, 0, "statement", nil, 0, 0, 0, len(s.consoles.list()), 0, 0})
}

func (s *Server) consoleUsers() (rows [][]any) {
	clients, servers := make(map[string]int), make(map[string]int)
	for key, p := range s.consolePoolStats() {
		clients[key.user] += p.clients + p.waiting
		servers[key.user] += p.open()
	}
	for _, c := range s.consoles.list() {
		clients[c.User]++
	}
	for _, name := range slices.Sorted(maps.Keys(clients)) {
		bounds := s.limitsFor(name, "")
		rows = append(rows, []any{name, "", "", nil, bounds.MaxConnections, servers[name], bounds.MaxClients, clients[name]})
	}
	return rows
}

func (s *Server) consoleLists() [][]any {
	servers := 0
	for _, u := range s.upstreams() {
		for _, states := range u.cluster.Pools.Counts() {
			for _, n := range states {
				servers += n
			}
		}
	}
	return [][]any{
		{"databases", len(s.consoleDatabases())},
		{"users", len(s.consoleUsers())},
		{"peers", 0},
		{"pools", len(s.consolePools())},
		{"peer_pools", 0},
		{"free_clients", 0},
		{"used_clients", int(s.clients.Load() + s.consoles.admitted.Load())},
		{"login_clients", s.admitter.Starting()},
		{"free_servers", 0},
		{"used_servers", servers},
		{"dns_names", 0},
		{"dns_zones", 0},
		{"dns_queries", 0},
		{"dns_pending", 0},
	}
}

func (s *Server) consoleConfig() (rows [][]any) {
	standard := pgbouncerSettings(&Config{Listen: DefaultListen(), Auth: DefaultAuth(), Pool: pool.Default(), BackendTLS: backend.DefaultTLS()})
	for i, now := range pgbouncerSettings(s.cfg.Load()) {
		rows = append(rows, []any{now.key, now.value, standard[i].value, yesOrNo(!now.needsRestart)})
	}
	return rows
}

// setting is a row of SHOW CONFIG: a value from pgproxy.yaml under the name that it has in pgbouncer.ini.
type setting struct {
	key, value   string
	needsRestart bool // a reload cannot change the setting
}

func pgbouncerSettings(cfg *Config) []setting {
	seconds := func(d time.Duration) string { return strconv.Itoa(int(d / time.Second)) }
	address, _ := pgaddr.Parse(cfg.Listen.Address) // host and port are empty if there is no TCP listener
	return []setting{
		{"client_login_timeout", seconds(cfg.Listen.Startup.Timeout), false},
		{"default_pool_size", strconv.Itoa(cfg.Pool.Size), false},
		{"listen_addr", address.Host, true},
		{"listen_port", address.Port, true},
		// The monitoring script check_postgres recognizes the output of SHOW CONFIG by this row.
		{"log_pooler_errors", "1", true},
		{"max_client_conn", strconv.Itoa(cfg.Listen.MaxClients), false},
		// pgproxy has no global limit per database or user. Each entry of `limits` sets its own.
		{"max_db_connections", "0", false},
		{"max_prepared_statements", strconv.Itoa(cfg.Pool.Statements), false},
		{"max_user_connections", "0", false},
		{"min_pool_size", strconv.Itoa(cfg.Pool.Min), false},
		{"pool_mode", string(cfg.Pool.Mode), false},
		{"query_wait_timeout", seconds(cfg.Pool.Wait), false},
		{"server_idle_timeout", seconds(cfg.Pool.Idle), false},
		{"server_lifetime", seconds(cfg.Pool.Lifetime), false},
		{"server_tls_sslmode", string(cfg.BackendTLS.Mode), false},
		{"stats_period", seconds(stats.Period), true},
		{"stats_users", strings.Join(cfg.Auth.StatsUsers, ","), false},
		{"unix_socket_dir", cfg.Listen.UnixSocketDir, true},
	}
}
