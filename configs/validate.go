package configs

import (
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
	"github.com/pgproxy/pgproxy/watchdog"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

const day = 24 * time.Hour

// nameRule matches valid names of members and backends. The names are restricted because they appear in
// metric labels, commands and file names.
var nameRule = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// inlinePassword matches a password in a libpq connection string, either as a keyword or in a URI.
var inlinePassword = regexp.MustCompile(`\bpassword\s*=|://[^@/]*:[^@/]*@`)

// validator checks a Config and reports each error with its key path.
type validator struct {
	*Config
	origins  origins
	patterns *inputlimit.Patterns
	fault    func(path, format string, args ...any)
	warning  func(path, format string, args ...any)
}

func (v validator) validate() {
	switch {
	case v.Name == "":
		v.fault("name", "must not be empty; omit the key to use the host name")
	case !nameRule.MatchString(v.Name):
		v.fault("name", "want at most 63 letters, digits, dots, dashes and underscores, got %q", v.Name)
	}
	if v.DataDir == "" {
		v.fault("data_dir", "must not be empty")
	}
	v.listen()
	v.auth()
	v.backends()
	v.standbyNames()
	v.storage()
	v.backendTLS()
	v.monitor()
	v.health()
	v.pool()
	v.limits()
	v.balance()
	v.failover()
	v.site()
	v.duration("hold.timeout", v.Hold.Timeout, 0, day)
	v.duration("hold.drain", v.Hold.Drain, 0, time.Minute)
	v.between("hold.max_clients", v.Hold.MaxClients, 1, 1_000_000)
	v.clusters()
	v.routes()
	v.onEvent()
	if v.Agent != nil {
		v.agent()
	}
	if v.Watchdog != nil {
		v.watchdog()
	}
	for i := range v.VIP {
		v.VIP[i].Validate(func(key, format string, args ...any) { v.fault(fmt.Sprintf("vip[%d].%s", i, key), format, args...) })
	}
	v.addresses()
	v.optionalListener("pcp.listen", v.PCP.Listen)
	v.socketPath("pcp.unix_socket", v.PCP.UnixSocket)
	v.optionalListener("pcp.pgpool.listen", v.PCP.Pgpool.Listen)
	if v.PCP.Pgpool.Listen != "" && v.PCP.Pgpool.UsersFile == "" {
		v.fault("pcp.pgpool.listen", "needs users_file")
	}
	oneOf(v, "pcp.pgpool.version", v.PCP.Pgpool.Version, pcp.Pgpool43, pcp.Pgpool44)
	v.optionalListener("metrics.listen", v.Metrics.Listen)
	v.networks(cluster.StatusNetworks, v.Metrics.Networks)
	v.networks(cluster.ClientNetworks, v.Auth.Networks)
	v.eachPortConflict(func(l, other Listener) {
		if l.Key != pcpListen { // a conflict on pcp.listen is only a warning
			v.fault(l.Key, "the port is already used by %s (%s)", other.Key, other.Address)
		}
	})
	v.duration("log.slow", v.Log.Slow, 0, day)
	oneOf(v, "log.level", v.Log.Level, LogDebug, LogInfo, LogWarn, LogError)
	oneOf(v, "log.format", v.Log.Format, LogText, LogJSON)
}

func (v validator) networks(path string, list admission.Networks) {
	if _, err := list.ParseOrAll(); err != nil {
		v.fault(path, "%v", err)
	}
}

func (v validator) listen() {
	l := v.Listen
	v.optionalListener("listen.address", l.Address)
	v.optionalListener("listen.read_only", l.ReadOnly)
	oneOf(v, "listen.read_only_fallback", l.ReadOnlyFallback, proxy.FallbackPrimary, proxy.FallbackNone)
	if l.Address == "" && l.UnixSocketDir == "" && !v.Witness() {
		v.fault("listen", "neither address nor unix_socket_dir is set, so no client could connect")
	}
	if l.UnixSocketDir != "" {
		v.socketPath("listen.unix_socket_dir", l.UnixSocketDir+"/.s.PGSQL.65535")
	}
	if balancers, err := l.ProxyProtocol.Parse(); err != nil {
		v.fault("listen.proxy_protocol", "%v", err)
	} else if slices.ContainsFunc(balancers, func(n netip.Prefix) bool { return n.Bits() == 0 }) {
		v.warning("listen.proxy_protocol", "every host that can reach pgproxy can claim any client address; list only the load balancers")
	}
	v.between("listen.max_clients", l.MaxClients, 1, 1_000_000)
	oneOf(v, "listen.tls.mode", l.TLS.Mode, admission.TLSDisable, admission.TLSAllow, admission.TLSRequire)
	v.keyPair("listen.tls", l.TLS.CertFile, l.TLS.KeyFile)
	if l.TLS.Mode == admission.TLSRequire && !l.TLS.HasCertificate() {
		v.fault("listen.tls.mode", "mode require needs cert_file and key_file, or ca_secret_file")
	}
	if l.TLS.ClientCAFile != "" && !l.TLS.HasCertificate() {
		v.fault("listen.tls.client_ca_file", "needs cert_file and key_file, or ca_secret_file")
	}
	if err := l.TLS.Names.Check(); err != nil {
		v.fault("listen.tls.names", "%v", err)
	} else if l.TLS.Names != "" && !l.TLS.Issued() && !v.Witness() {
		v.warning("listen.tls.names", "has no effect, because clients get no certificate from ca_secret_file")
	}
	v.duration("listen.startup.timeout", l.Startup.Timeout, 100*time.Millisecond, 10*time.Minute)
	v.between("listen.loops", l.Loops, 0, 64)
	v.between("listen.startup.max_half_open", l.Startup.MaxHalfOpen, 1, 1_000_000)
	// The kernel uses whole seconds and allows at most 32767 (tcp(7)).
	v.duration("listen.keepalive.idle", l.Keepalive.Idle, time.Second, 9*time.Hour)
	v.duration("listen.keepalive.interval", l.Keepalive.Interval, time.Second, 9*time.Hour)
	v.between("listen.keepalive.count", l.Keepalive.Count, 1, 127)
	v.duration("listen.drain", l.Drain, 0, day)
	oneOf(v, "listen.on_failover", l.OnFailover, proxy.ListenClose, proxy.ListenKeep)
	if l.Driver == "goroutine" {
		v.fault("listen.driver", "the goroutine driver no longer exists; write auto instead, or remove the key")
	} else {
		oneOf(v, "listen.driver", l.Driver, proxy.DriverAuto, proxy.DriverIOUring, proxy.DriverEpoll)
	}
}

func (v validator) auth() {
	if v.Auth.Query != "" && !strings.Contains(v.Auth.Query, "$1") {
		v.fault("auth.query", "must use $1, the user name")
	}
	if v.Auth.Database != "" && v.Auth.Query == "" {
		v.fault("auth.database", "requires auth.query; the built-in query runs in monitor.database")
	}
	if v.Auth.UserFileOnly && v.Auth.UserFile == "" {
		v.fault("auth.user_file_only", "requires auth.user_file")
	}
	v.duration("auth.cache", v.Auth.Cache, 0, day)
}

func (v validator) backends() {
	if len(v.Backends) == 0 && v.HasMain() && !v.FollowsPatroni() && !v.Partial() {
		v.fault("backends", "at least one backend is needed")
	}
	names, addresses, agents := make(map[string]string), make(map[string]string), make(map[string]string)
	for i, b := range v.Backends {
		path := func(key string) string { return v.origins.path(i, key) }
		v.uniqueName(path("name"), b.Name, names)
		// In balance.redirects, these names would be ambiguous with the roles.
		if b.Name == "primary" || b.Name == "standby" {
			v.fault(path("name"), "%q is a role and cannot be a name", b.Name)
		}
		v.unique(path("address"), b.Address, addresses)
		if b.Address == "" {
			v.fault(path("address"), "missing")
		} else if err := checkServer(b.Address); err != nil {
			v.fault(path("address"), "%v", err)
		}
		if b.ReplicationAddress != "" && b.ReplicationAddress != b.Address {
			v.unique(path("replication_address"), b.ReplicationAddress, addresses)
			if err := checkServer(b.ReplicationAddress); err != nil {
				v.fault(path("replication_address"), "%v", err)
			}
		}
		v.between(path("weight"), b.Weight, 0, 1_000_000)
		v.between(path("max_connections"), b.MaxConnections, 0, 262_143) // PostgreSQL's upper limit for max_connections
		v.preference(i)
		if b.Agent != "" {
			v.unique(path("agent"), b.Agent, agents)
		}
	}
}

// standbyNames reports backend names that differ only in case. A standby streams with its name as
// application_name, which PostgreSQL matches against synchronous_standby_names case-insensitively. Such names
// work with asynchronous replication, which auto then keeps, so they are a fault only with on and strict.
// nameRule excludes the names that PostgreSQL would truncate or rewrite.
func (v validator) standbyNames() {
	report := v.warning
	if v.Failover.Synchronous.Required() {
		report = v.fault
	}
	seen := make(map[string]string)
	for i, b := range v.Backends {
		folded := strings.ToLower(b.Name)
		switch first, again := seen[folded]; {
		case !again:
			seen[folded] = b.Name
		case first != b.Name: // uniqueName reports equal names
			report(v.origins.path(i, "name"), "%q and %q differ only in case, so synchronous replication cannot tell the servers apart; rename one", first, b.Name)
		}
	}
}

// storage validates the backends that share a DRBD disk.
func (v validator) storage() {
	hosts, last := 0, ""
	for i, b := range v.Backends {
		path := func(key string) string { return v.origins.path(i, key) }
		if b.Storage == "" {
			continue
		}
		hosts, last = hosts+1, path("storage")
		if b.Storage != "drbd" {
			v.fault(path("storage"), "want drbd, or omit the key for a server with its own disk, got %q", b.Storage)
		}
		if b.Agent == "" && v.origins[i].host == "" { // for an entry of hosts, the missing agent is reported elsewhere
			v.fault(path("storage"), "requires agent, because the agent's member mounts the disk")
		}
	}
	switch {
	case hosts == 0:
	case hosts != 2:
		v.fault(last, "want exactly two hosts for a DRBD disk, got %d", hosts)
	case v.Failover.Mode != failover.ModeManaged:
		v.fault(last, "needs failover.mode: managed")
	case v.Watchdog == nil || len(v.Watchdog.Members) < 2 && !v.Partial():
		v.fault(last, "requires a watchdog member on each of the two hosts")
	}
}

func (v validator) backendTLS() {
	t := v.BackendTLS
	oneOf(v, "backend_tls.mode", t.Mode,
		backend.SSLDisable, backend.SSLAllow, backend.SSLPrefer, backend.SSLRequire, backend.SSLVerifyCA, backend.SSLVerifyFull)
	v.keyPair("backend_tls", t.CertFile, t.KeyFile)
	if verifies := t.Mode == backend.SSLVerifyCA || t.Mode == backend.SSLVerifyFull; verifies && t.CAFile == "" {
		v.fault("backend_tls.mode", "%s needs ca_file", t.Mode)
	}
}

func (v validator) monitor() {
	if v.Monitor.User == "" {
		v.fault("monitor.user", "must not be empty")
	}
	if v.Monitor.Database == "" {
		v.fault("monitor.database", "must not be empty")
	}
	// cmd/pgproxy fills in the default, which depends on the release that created data_dir
	if v.Monitor.RequireAuth != "" {
		oneOf(v, "monitor.require_auth", v.Monitor.RequireAuth, backend.RequireSCRAM, backend.RequireMD5, backend.RequirePassword)
	}
}

func (v validator) health() {
	v.duration("health.interval", v.Health.Interval, 10*time.Millisecond, time.Hour)
	v.duration("health.timeout", v.Health.Timeout, 10*time.Millisecond, time.Hour)
	v.between("health.retries", v.Health.Retries, 0, 100)
}

// poolSize validates the keys of a pool section that a route can override.
func (v validator) poolSize(path string, p pool.Config) {
	oneOf(v, path+".mode", p.Mode, pool.Session, pool.Transaction)
	v.between(path+".size", p.Size, 0, 100_000)
	switch {
	case p.Size != 0:
	case p.Mode == pool.Transaction:
		v.fault(path+".size", "must be at least 1 in transaction mode")
	case p.Bounded:
		v.fault(path+".size", "must be at least 1 if the pool is bounded")
	}
	v.between(path+".min", p.Min, 0, max(p.Size, 0))
}

func (v validator) pool() {
	v.poolSize("pool", v.Pool)
	v.duration("pool.wait", v.Pool.Wait, 0, day)
	v.duration("pool.idle", v.Pool.Idle, time.Millisecond, day)
	v.duration("pool.lifetime", v.Pool.Lifetime, 0, 365*day)
	v.between("pool.connects", v.Pool.Connects, 1, 1000)
	v.between("pool.statements", v.Pool.Statements, 1, 100_000)
	v.preparePatterns()
}

func (v validator) limits() {
	for i, l := range v.Limits {
		path := fmt.Sprintf("limits[%d]", i)
		v.between(path+".max_clients", l.MaxClients, 0, 1_000_000)
		v.between(path+".max_connections", l.MaxConnections, 0, 100_000)
		v.duration(path+".query", l.Query, 0, 365*day)
		v.duration(path+".transaction", l.Transaction, 0, 365*day)
		v.duration(path+".idle_in_transaction", l.IdleInTransaction, 0, 365*day)
		v.duration(path+".idle", l.Idle, 0, 365*day)
		v.duration(path+".stalled", l.Stalled, 0, 365*day)
	}
}

func (v validator) balance() {
	b := v.Balance
	oneOf(v, "balance.mode", b.Mode, lb.ModeStatement, lb.ModeSession, lb.ModeOff)
	oneOf(v, "balance.consistency", b.Consistency, lb.ConsistencyCluster, lb.ConsistencyUser, lb.ConsistencySession, lb.ConsistencyEventual, lb.ConsistencyPrimary)
	v.duration("balance.max_lag", b.MaxLag, 0, 30*day)
	oneOf(v, "balance.transactions", b.Transactions, lb.TransactionsPrimary, lb.TransactionsUntilWrite)
	oneOf(v, "balance.repeatable_read", b.RepeatableRead, lb.RepeatableReadPrimary, lb.RepeatableReadBalanced)
	reads := make(map[string]bool)
	for i, name := range b.ReadFunctions {
		reads[name] = true
		v.function(fmt.Sprintf("balance.read_functions[%d]", i), name)
	}
	for i, name := range b.WriteFunctions {
		path := fmt.Sprintf("balance.write_functions[%d]", i)
		v.function(path, name)
		if reads[name] {
			v.fault(path, "%q is also listed in read_functions", name)
		}
	}
	for i, name := range b.SessionFunctions {
		v.function(fmt.Sprintf("balance.session_functions[%d]", i), name)
	}
	for i, pattern := range b.PrimaryPatterns {
		v.pattern(fmt.Sprintf("balance.primary_patterns[%d]", i), pattern)
	}
	for i, r := range b.Redirects {
		path := fmt.Sprintf("balance.redirects[%d]", i)
		v.pattern(path+".user", r.User)
		v.pattern(path+".database", r.Database)
		v.pattern(path+".application", r.Application)
		switch {
		case r.To == "":
			v.fault(path+".to", `missing; want primary, standby or the name of a backend`)
		case r.To != "primary" && r.To != "standby" && len(v.Backends) > 0 && !v.Partial() && !v.isBackend(r.To):
			v.fault(path+".to", "want primary, standby or the name of a backend, got %q", r.To)
		}
	}
	v.duration("balance.catalog_refresh", b.CatalogRefresh, 100*time.Millisecond, day)
	v.between("balance.cache_size", b.CacheSize, 64<<10, 1<<30)
	v.between("balance.catalog_memory", b.CatalogMemory, 0, 1<<40)
}

func (v validator) failover() {
	f := v.Failover
	oneOf(v, "failover.mode", f.Mode, failover.ModeManaged, failover.ModeExternal, failover.ModePatroni, failover.ModeOff)
	v.patroni()
	v.tolerance()
	v.maxLoss()
	v.duration("failover.fence_after", f.FenceAfter, time.Second, day)
	v.duration("failover.restart_wait", f.RestartWait, 0, day)
	v.duration("failover.start_wait", f.StartWait, 0, day)
	v.duration("failover.promote_wait", f.PromoteWait, time.Second, day)
	v.duration("failover.stop_wait", f.StopWait, time.Second, time.Hour)
	v.duration("failover.disk_wait", f.DiskWait, 0, day)
	v.duration("failover.hung_after", f.HungAfter, time.Second, time.Hour)
	if f.SlotKeep < 0 {
		v.fault("failover.slot_keep", "must not be less than 0, got %d", f.SlotKeep)
	}
	oneOf(v, "failover.synchronous", f.Synchronous, failover.SynchronousAuto, failover.SynchronousOff, failover.SynchronousOn, failover.SynchronousStrict)
	if f.SynchronousMethod != "" {
		oneOf(v, "failover.synchronous_method", f.SynchronousMethod, failover.MethodFirst, failover.MethodAny)
	}
	v.between("failover.synchronous_standbys", f.SynchronousStandbys, 1, 100)
	if f.LogicalSlots != "" {
		oneOf(v, "failover.logical_slots", f.LogicalSlots, cluster.SlotsFlagged, cluster.SlotsAll, cluster.SlotsOff)
	}
	if f.LogicalSlots == cluster.SlotsAll && f.Mode != failover.ModeManaged {
		v.fault("failover.logical_slots", "all needs failover.mode: managed")
	}
	managed := 0
	for _, b := range v.Backends {
		if b.Agent != "" {
			managed++
		}
	}
	switch {
	case !f.Synchronous.Required():
	case f.Mode != failover.ModeManaged:
		v.fault("failover.synchronous", "needs failover.mode: managed")
	case len(v.Backends) > 0 && !v.Partial() && f.SynchronousStandbys >= managed:
		v.fault("failover.synchronous_standbys", "want fewer than the %d backends that have an agent, got %d", managed, f.SynchronousStandbys)
	}
}

func (v validator) agent() {
	a := v.Agent
	if inlinePassword.MatchString(a.Connect) {
		v.fault("agent.connect", "must not contain a password: use peer authentication in pg_hba.conf, or passfile=")
	}
	if inlinePassword.MatchString(a.Replication.Options) {
		v.fault("agent.replication.options", "secrets must be in separate files: use password_file")
	}
	a.Validate(func(key, format string, args ...any) { v.fault("agent."+key, format, args...) })
	v.duration("agent.timeout", a.Timeout, 100*time.Millisecond, time.Minute)
	v.duration("agent.stop_timeout", a.StopTimeout, time.Second, time.Hour)
	if !slices.ContainsFunc(v.Backends, func(b proxy.BackendConfig) bool { return b.Agent == v.Name }) {
		v.fault("agent", "no backend names this member, %q, as its agent", v.Name)
	}
	if v.Witness() {
		v.fault("agent", "not allowed on a witness, which has no server")
	}
	own := slices.IndexFunc(v.Backends, func(b proxy.BackendConfig) bool { return b.Agent == v.Name })
	if own >= 0 && (v.Backends[own].Storage != "") != (a.Storage != nil) {
		v.fault("agent.storage", "this key and storage: drbd in %s must be set together, but one is missing", v.origins[own].entry)
	}
}

func (v validator) watchdog() {
	w := v.Watchdog
	v.requiredListener("watchdog.listen", w.Listen)
	if w.SecretFile == "" {
		v.fault("watchdog.secret_file", "missing; generate a secret with pgproxy keygen")
	}
	if len(w.Members) == 0 {
		v.fault("watchdog.members", "missing; list every member, this one included")
		return
	}
	names, addresses := make(map[string]string), make(map[string]string)
	for i, m := range w.Members {
		path := fmt.Sprintf("watchdog.members[%d]", i)
		v.uniqueName(path+".name", m.Name, names)
		v.unique(path+".address", m.Address, addresses)
		if m.Address == "" {
			v.fault(path+".address", "missing")
		} else if err := checkHostPort(m.Address, 1); err != nil {
			v.fault(path+".address", "%v", err)
		}
		for _, other := range m.Addresses()[1:] {
			v.unique(path+".other_addresses", other, addresses)
			if err := checkHostPort(other, 1); err != nil {
				v.fault(path+".other_addresses", "%v", err)
			}
		}
		if host, port, err := net.SplitHostPort(w.Listen); err == nil && m.Name == v.Name && m.OtherAddresses != "" && host != "*" && !net.ParseIP(host).IsUnspecified() {
			v.fault("watchdog.listen", `this member has other_addresses, so it must listen on all addresses; use "*:%s"`, port)
		}
	}
	v.timers()
	v.twoHosts()
	if !isMember(v.Watchdog.Members, v.Name) {
		v.fault("watchdog.members", "this member, %q, is not in the list", v.Name)
	}
}

// addresses reports duplicate virtual IPs, and a virtual IP for replication if no backend has an agent.
func (v validator) addresses() {
	seen := make(map[string]string)
	for i, a := range v.VIP {
		if prefix, err := netip.ParsePrefix(a.Address); err == nil {
			v.unique(fmt.Sprintf("vip[%d].address", i), prefix.Addr().String(), seen)
		}
		if a.Role == vip.RoleStandby && !v.HasMain() {
			v.fault(fmt.Sprintf("vip[%d].role", i), "role standby requires the top-level backends, because it follows their standbys")
		}
		if a.Role == vip.RoleReplication && !v.Partial() && !slices.ContainsFunc(v.Backends, func(b proxy.BackendConfig) bool { return b.Agent != "" }) {
			v.fault(fmt.Sprintf("vip[%d].role", i), "role replication requires backends with an agent, to identify the primary's host")
		}
	}
}

func (v validator) isBackend(name string) bool {
	return slices.ContainsFunc(v.Backends, func(b proxy.BackendConfig) bool { return b.Name == name })
}

func isMember(members []watchdog.Member, name string) bool {
	return slices.ContainsFunc(members, func(m watchdog.Member) bool { return m.Name == name })
}
