package proxy

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgaddr"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/stats"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// reporter emulates pgpool-II's SHOW commands by rewriting them as a SELECT of constants. A server runs that
// SELECT, so the commands work in both query protocols and in all result formats.
type reporter struct {
	upstream *Upstream
}

// The column names of the SHOW commands, in the same order as in pgpool-II 4.7.
var (
	nodeColumns = strings.Fields(`node_id hostname port status pg_status lb_weight role pg_role select_cnt
		load_balance_node replication_delay replication_state replication_sync_state last_status_change`)
	processColumns = strings.Fields(`pool_pid start_time client_connection_count database username
		backend_connection_time pool_counter status`)
	poolColumns = strings.Fields(`pool_pid start_time client_connection_count pool_id backend_id database username
		backend_connection_time client_connection_time client_disconnection_time client_idle_duration
		majorversion minorversion pool_counter pool_backendpid pool_connected status
		load_balance_node client_host client_port statement`)
	healthColumns = strings.Fields(`node_id hostname port status role last_status_change total_count success_count
		fail_count skip_count retry_count average_retry_count max_retry_count max_duration min_duration
		average_duration last_health_check last_successful_health_check last_skip_health_check last_failed_health_check`)
	cacheColumns = strings.Fields(`num_cache_hits num_selects cache_hit_ratio num_hash_entries used_hash_entries
		num_cache_entries used_cache_entries_size free_cache_entries_size fragment_cache_entries_size`)
	statusColumns  = strings.Fields("item value description")
	backendColumns = strings.Fields(`node_id hostname port status role select_cnt insert_cnt update_cnt delete_cnt
		ddl_cnt other_cnt panic_cnt fatal_cnt error_cnt`)
)

// pgpoolVersion is the emulated version of pgpool-II. Tools read it to find out which commands and columns
// exist.
const pgpoolVersion = "4.7.0"

// sql returns the query that replaces SHOW name in session s.
func (r *reporter) sql(name string, s *clientSession) string {
	switch name {
	case "pool_nodes":
		return selectOf(nodeColumns, r.nodes(s))
	case "pool_processes":
		return selectOf(processColumns, r.processes())
	case "pool_pools":
		return selectOf(poolColumns, r.pools())
	case "pool_health_check_stats":
		return selectOf(healthColumns, r.healthChecks())
	case "pool_backend_stats":
		return selectOf(backendColumns, r.backends())
	case "pgproxy_route":
		return selectOf([]string{"route", "reason"}, lastRouteOf(s))
	case "pool_version":
		return selectOf([]string{"pool_version"}, [][]string{{pgpoolVersion + " (" + r.upstream.server.version + ")"}})
	case "pool_cache": // pgproxy has no query cache
		return selectOf(cacheColumns, [][]string{{"0", "0", "0.00", "0", "0", "0", "0", "0", "0"}})
	case "pool_status":
		return selectOf(statusColumns, r.status())
	case "pools", "clients", "servers", "stats":
		// These are PgBouncer's commands, which work only in its console. Ask the server for a nonexistent
		// setting whose name is a hint, so that its error message shows that hint to the user.
		return `SHOW "` + name + `: connect to the database ` + consoleDatabase + `"`
	}
	return "SHOW " + name // not a pgproxy command, so leave it to the server
}

// lastRouteOf returns the row of SHOW pgproxy_route: where the session's last statement ran, and why. It is
// called from the session core, so s.mu is held.
func lastRouteOf(s *clientSession) [][]string {
	last := s.mu.core.LastRoute()
	if last.Slot == core.None {
		return nil
	}
	if s.client.readOnly {
		last.Why = "the session is read-only"
	}
	return [][]string{{map[core.Slot]string{core.Primary: "primary", core.Standby: "standby"}[s.effectiveSlot(last.Slot)], last.Why}}
}

// selectOf returns a SELECT that yields the given rows as text columns on any server. Characters other than
// printable ASCII become question marks.
func selectOf(columns []string, rows [][]string) string {
	var b strings.Builder
	b.WriteString("SELECT * FROM (VALUES ")
	none := len(rows) == 0
	if none {
		rows = [][]string{make([]string, len(columns))}
	}
	for i, row := range rows {
		if i > 0 {
			b.WriteByte(',')
		}
		for j, value := range row {
			b.WriteByte("(,"[min(j, 1)])
			b.WriteString(sqlquote.Literal(strings.Map(printable, value)))
			b.WriteString("::pg_catalog.text")
		}
		b.WriteByte(')')
	}
	b.WriteString(") pgproxy(" + strings.Join(columns, ",") + ")")
	if none {
		b.WriteString(" WHERE false")
	}
	return b.String()
}

// printable maps everything except printable ASCII to '?', because the client's encoding is not known here.
func printable(r rune) rune {
	if r < ' ' || r > '~' {
		return '?'
	}
	return r
}

func (r *reporter) nodes(s *clientSession) (rows [][]string) {
	u := r.upstream
	state := u.cluster.State()
	observed := u.cluster.Observations()
	total := 0
	for _, b := range state.Backends {
		total += b.Weight
	}
	for i, b := range state.Backends {
		o := observed[b.Name]
		address, _ := pgaddr.Parse(b.Address) // the address was validated when the configuration was loaded
		weight := 0.0
		if total > 0 {
			weight = float64(b.Weight) / float64(total)
		}
		sum := u.cluster.Metrics.ForBackend(b.Name).Sum()
		rows = append(rows, []string{
			strconv.Itoa(i), address.Host, address.Port, b.Status.String(), pgStatus(o),
			fmt.Sprintf("%.6f", weight), roleOf(b), o.Role.String(),
			number(sum.ByKind(stats.Select)), strconv.FormatBool(s.readsFrom() == b.Name),
			delayOf(b, o), o.ReplicaState, o.SyncState, formatTime(b.Since),
		})
	}
	return rows
}

func roleOf(b cluster.Backend) string { return b.Role.String() }

func pgStatus(o cluster.Observation) string {
	switch {
	case o.Ready:
		return "up"
	case o.At.IsZero():
		return "unknown"
	}
	return "down"
}

func delayOf(b cluster.Backend, o cluster.Observation) string {
	if b.Role == cluster.RolePrimary {
		return "0"
	}
	return strconv.FormatUint(o.LagBytes, 10)
}

func (r *reporter) backends() (rows [][]string) {
	for i, b := range r.upstream.cluster.State().Backends {
		address, _ := pgaddr.Parse(b.Address) // the address was validated when the configuration was loaded
		sum := r.upstream.cluster.Metrics.ForBackend(b.Name).Sum()
		rows = append(rows, []string{
			strconv.Itoa(i), address.Host, address.Port, b.Status.String(), roleOf(b),
			number(sum.ByKind(stats.Select)), number(sum.ByKind(stats.Insert)), number(sum.ByKind(stats.Update)), number(sum.ByKind(stats.Delete)),
			number(sum.ByKind(stats.DDL)), number(sum.ByKind(stats.Other)),
			// panic_cnt is always 0, because panics are not counted separately
			"0", number(sum.Fatals), number(sum.Errors),
		})
	}
	return rows
}

func (r *reporter) healthChecks() (rows [][]string) {
	for i, b := range r.upstream.cluster.State().Backends {
		address, _ := pgaddr.Parse(b.Address) // the address was validated when the configuration was loaded
		h := r.upstream.health(b.Name)
		rows = append(rows, []string{
			strconv.Itoa(i), address.Host, address.Port, b.Status.String(), roleOf(b), formatTime(b.Since),
			number(h.Total), number(h.Success), number(h.Fail), number(h.Skip), number(h.Retry),
			fmt.Sprintf("%f", h.AverageRetry), number(h.MaxRetry),
			milliseconds(h.MaxDuration), milliseconds(h.MinDuration), fmt.Sprintf("%f", h.AverageDuration.Seconds()*1e3),
			formatTime(h.Last), formatTime(h.LastSuccess), formatTime(h.LastSkip), formatTime(h.LastFail),
		})
	}
	return rows
}

// processes returns the rows of SHOW pool_processes. Each session appears as one pgpool-II process.
func (r *reporter) processes() (rows [][]string) {
	for _, s := range r.upstream.all() {
		rows = append(rows, []string{
			number(s.id), formatTime(s.began), "1", s.client.Database, s.client.User,
			formatTime(s.began), "1", processStatus(s.state.Load()),
		})
	}
	for _, k := range r.upstream.consoleClients() {
		rows = append(rows, []string{number(k.id), formatTime(k.began), "1", k.Database, k.User, formatTime(k.began), "1", processStatus(stateIdle)})
	}
	return rows
}

// processStatus returns pgpool-II's name for a session state.
func processStatus(state sessionState) string {
	switch state {
	case stateActive, stateQueued:
		return "Execute command"
	case stateInTransaction:
		return "Idle in transaction"
	case stateIdle:
	}
	return "Idle"
}

// pools returns the rows of SHOW pool_pools, one for each server connection.
func (r *reporter) pools() (rows [][]string) {
	index := make(map[string]int)
	for i, b := range r.upstream.cluster.State().Backends {
		index[b.Name] = i
	}
	for i, c := range r.upstream.cluster.Pools.Conns() {
		connected, status := "0", "Idle"
		if c.Lent {
			connected, status = "1", "Execute command"
		}
		rows = append(rows, []string{
			number(c.ID), formatTime(c.Created), number(c.Uses), strconv.Itoa(i), strconv.Itoa(index[c.Backend]),
			c.Database, c.User, formatTime(c.Created), formatTime(c.IdleSince), "", idleSeconds(c),
			"3", "0", number(c.Uses), number(uint64(c.PID)), connected, status,
			"0", "", "", "", // client address and statement are omitted, because any user can run this command
		})
	}
	return rows
}

// status returns the rows of SHOW pool_status: the settings that have an equivalent in pgpool-II, under their
// pgpool-II names.
func (r *reporter) status() (rows [][]string) {
	cfg := r.upstream.cfg.Load()
	listen, _ := pgaddr.Parse(cfg.Listen.Address) // host and port are empty if there is no TCP listener
	onOff := func(on bool) string {
		if on {
			return "on"
		}
		return "off"
	}
	rows = [][]string{
		{"backend_clustering_mode", "streaming_replication", "clustering mode"},
		{"listen_addresses", listen.Host, "listen.address"},
		{"port", listen.Port, "listen.address"},
		{"unix_socket_directories", cfg.Listen.UnixSocketDir, "listen.unix_socket_dir"},
		{"num_init_children", strconv.Itoa(cfg.Listen.MaxClients), "listen.max_clients"},
		{"load_balance_mode", onOff(cfg.Balance.Mode != lb.ModeOff), "balance.mode"},
		{"statement_level_load_balance", onOff(cfg.Balance.Mode == lb.ModeStatement), "balance.mode"},
	}
	for i, b := range r.upstream.cluster.State().Backends {
		address, _ := pgaddr.Parse(b.Address) // the address was validated when the configuration was loaded
		n := strconv.Itoa(i)
		rows = append(rows, []string{"backend_hostname" + n, address.Host, b.Name}, []string{"backend_port" + n, address.Port, b.Name},
			[]string{"backend_weight" + n, strconv.Itoa(b.Weight), b.Name})
	}
	return rows
}

func idleSeconds(c pool.ConnInfo) string {
	if c.Lent {
		return "0"
	}
	return strconv.FormatInt(int64(math.Round(time.Since(c.IdleSince).Seconds())), 10)
}

// readsFrom returns the name of the attached standby, or else that of the attached primary, or else "". s.mu
// must be held.
func (s *clientSession) readsFrom() string {
	if sv := s.mu.servers[core.Standby]; sv != nil {
		return sv.serverConn.Backend
	}
	if sv := s.mu.servers[core.Primary]; sv != nil {
		return sv.serverConn.Backend
	}
	return ""
}

func number(n uint64) string { return strconv.FormatUint(n, 10) }

func milliseconds(d time.Duration) string { return strconv.FormatInt(d.Milliseconds(), 10) }

// formatTime formats t as pgpool-II does. It returns "" for the zero time.
func formatTime(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.Local().Format(time.DateTime)
}
