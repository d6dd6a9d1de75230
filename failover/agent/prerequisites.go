package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/internal/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/libpq"
	"github.com/pgproxy/pgproxy/internal/sqlquote"
)

// prerequisitesInterval is how often housekeeping checks the prerequisites of a failover.
const prerequisitesInterval = time.Minute

// Lack is a missing prerequisite of the agent.
type Lack struct {
	Key  string // configuration key that the prerequisite belongs to
	Text string
}

// Lacks returns the missing prerequisites that can be found without a server: missing binaries and files, and
// invalid libpq options.
func (c Config) Lacks() []Lack {
	var all []Lack
	var missing []string
	programs := []string{"postgres", "pg_ctl", "pg_controldata"}
	// A server on a DRBD disk is never a standby, and is never rewound or rebuilt.
	if c.Storage == nil {
		programs = append(programs, "pg_rewind", "pg_basebackup", "pg_waldump")
	}
	for _, program := range programs {
		path := program
		if c.BinDirectory != "" {
			path = filepath.Join(c.BinDirectory, program)
		}
		if _, err := exec.LookPath(path); err != nil {
			missing = append(missing, program)
		}
	}
	if len(missing) > 0 {
		all = append(all, Lack{"agent.bin_directory", "cannot run " + strings.Join(missing, ", ") + installAdvice(c.BinDirectory, missing)})
	}
	if len(c.RebuildCommand) > 0 {
		if _, err := exec.LookPath(c.RebuildCommand[0]); err != nil {
			all = append(all, Lack{"agent.rebuild_command", "cannot run " + c.RebuildCommand[0]})
		}
	}
	if c.ConfigFile != "" && !disk.Exists(c.ConfigFile) {
		all = append(all, Lack{"agent.config_file", "there is no " + c.ConfigFile})
	}
	unknown, err := libpq.UnknownKeywords(c.Replication.Options)
	if err != nil {
		all = append(all, Lack{"agent.replication.options", fmt.Sprintf("the options are invalid, so no standby can connect: %s", libpq.Reason(err))})
	}
	for _, word := range unknown {
		all = append(all, Lack{"agent.replication.options", fmt.Sprintf("libpq has no keyword %q: a standby could not connect", word)})
	}
	// Validate has already reported any syntax error.
	unknown, _ = libpq.UnknownKeywords(c.Connect)
	for _, word := range unknown {
		all = append(all, Lack{"agent.connect", fmt.Sprintf("libpq has no keyword %q: it is ignored", word)})
	}
	return all
}

// versionedPrograms matches the directories of the programs in Debian's packages and in PGDG's rpm packages.
var versionedPrograms = regexp.MustCompile(`^/usr/(?:lib/postgresql/(\d+)|pgsql-(\d+))/bin$`)

// installAdvice returns the end of a message that names the packages of the missing programs. It returns "" if the
// directory does not belong to a known package. An empty directory stands for PATH.
func installAdvice(dir string, missing []string) string {
	if path, err := exec.LookPath("postgres"); dir == "" && err == nil {
		dir = filepath.Dir(disk.Resolve(path))
	}
	var server string
	var others map[string]string // the programs that are not in the server's package
	switch m := versionedPrograms.FindStringSubmatch(filepath.Clean(dir)); {
	case m != nil && m[1] != "":
		server, others = "postgresql-"+m[1], map[string]string{"pg_basebackup": "postgresql-client-" + m[1]}
	case m != nil:
		server, others = "postgresql"+m[2]+"-server", map[string]string{"pg_basebackup": "postgresql" + m[2], "pg_waldump": "postgresql" + m[2]}
	case filepath.Clean(dir) == "/usr/bin":
		server, others = "postgresql-server", map[string]string{"pg_waldump": "postgresql-contrib"}
	default:
		return ""
	}
	var packages []string
	for _, program := range missing {
		packages = append(packages, cmp.Or(others[program], server))
	}
	slices.Sort(packages)
	return "; install " + strings.Join(slices.Compact(packages), " and ")
}

// Lacks queries the servers and returns the missing prerequisites that would prevent this server from
// becoming the primary or from rejoining as a standby. It returns nil if pgproxy does not manage the local
// server, or cannot query it.
func (a *Agent) Lacks(ctx context.Context) []string {
	state := a.deps.State()
	if !a.deps.Managed || state.Backend(a.deps.Backend) == nil {
		return nil
	}
	all, err := a.checkPrerequisites(ctx, state.Backends, a.deps.Observations)
	if err != nil {
		return nil
	}
	return all
}

// Servers describes the servers of a cluster to Missing.
type Servers struct {
	Backends []cluster.Backend
	// ReplicationAddress is the same as in Deps.
	ReplicationAddress func(backend string) string
	// Identified returns the results of Identify at the backends' addresses. It may block until they are
	// known. It is called only if a backend has a replication address.
	Identified func() map[string]cluster.Observation
}

// Missing returns the missing prerequisites and the unsafe settings of a server whose agent is not running.
// It also reports unreachable servers, because no health checks are running that would do so. If the local
// server cannot be queried, Missing returns an error together with the results from the other servers.
//
// servers is a Servers, only its Backends, or nil. Released versions have declared either type, and only an interface
// accepts the calls of both.
func Missing(ctx context.Context, cfg Config, backend, password string, servers any, bounds Bounds) ([]string, error) {
	var s Servers
	switch servers := servers.(type) {
	case nil:
	case Servers:
		s = servers
	case []cluster.Backend:
		s.Backends = servers
	default:
		return nil, fmt.Errorf("servers has the type %T, but must be agent.Servers or a slice of backends", servers)
	}
	a := assemble(cfg, Deps{Backend: backend, Password: password, Bounds: func() Bounds { return bounds }, ReplicationAddress: s.ReplicationAddress}, "")
	all, err := a.checkPrerequisites(ctx, s.Backends, s.Identified)
	return append(all, a.Weaknesses(ctx)...), err
}

// checkPrerequisites checks all servers concurrently, so that it takes no longer than the slowest one.
func (a *Agent) checkPrerequisites(ctx context.Context, backends []cluster.Backend, probed func() map[string]cluster.Observation) ([]string, error) {
	// Skip the other DRBD host. It stands for the same server, so there is no streaming replication between
	// the two.
	if a.cfg.Storage != nil {
		backends = slices.DeleteFunc(slices.Clone(backends), func(b cluster.Backend) bool { return b.Storage != "" && b.Name != a.deps.Backend })
	}
	var asked sync.WaitGroup
	var all []string
	var own datadir.Limits
	var err error
	asked.Go(func() { all, own, err = a.checkLocalPrerequisites(ctx, backends) })
	refusals, theirs := make([]string, 2*len(backends)), make([]datadir.Limits, len(backends))
	found := make([]cluster.Observation, len(backends)) // the servers at the replication addresses
	for i := range backends {
		b := &backends[i]
		if b.Name == a.deps.Backend || b.Status == cluster.StatusDetached {
			continue
		}
		asked.Go(func() { refusals[2*i] = a.loginError(ctx, b, "replication", nil) })
		asked.Go(func() {
			refusals[2*i+1] = a.loginError(ctx, b, "database postgres, for pg_rewind", func(ctx context.Context, conn query.Session) {
				// A result stays zero if its query fails.
				theirs[i], _ = queryLimits(ctx, conn)
				if a.addressOf(b) != b.Address {
					found[i], _ = Identify(ctx, conn.PgConn)
				}
			})
		})
	}
	asked.Wait()
	for i := range backends {
		if b := &backends[i]; found[i].Ready && probed()[b.Name].Ready {
			if err := a.compareServers(b, found[i], probed()[b.Name]); err != nil {
				refusals = append(refusals, err.Error())
			}
		}
	}
	if err == nil && own != (datadir.Limits{}) {
		all = append(all, a.lowLimits(own, backends, theirs)...)
	}
	// Remove duplicates. Each server is tried with two logins, and an unreachable one yields the same message
	// for both.
	refusals = slices.Compact(refusals)
	return append(all, slices.DeleteFunc(refusals, func(r string) bool { return r == "" })...), err
}

// lowLimits returns a message for each setting in datadir.StandbyLimits, such as max_connections, that is lower on
// the local server than on another server. A standby must not have a lower value than its primary, and any
// other server may become the primary.
func (a *Agent) lowLimits(own datadir.Limits, backends []cluster.Backend, theirs []datadir.Limits) []string {
	var all []string
	for i, l := range datadir.StandbyLimits {
		most, on := own[i], ""
		for j := range theirs {
			if theirs[j][i] > most {
				most, on = theirs[j][i], backends[j].Name
			}
		}
		if on != "" {
			all = append(all, fmt.Sprintf("%s: %s is %d, but %d on %s: a standby must not have a lower value than its primary", a.deps.Backend, l.Name, own[i], most, on))
		}
	}
	return all
}

// checkLocalPrerequisites checks the settings of the local server (PostgreSQL manual, "Replication" and
// "pg_rewind"). It also checks the replication role, which is the same on all servers.
func (a *Agent) checkLocalPrerequisites(ctx context.Context, backends []cluster.Backend) ([]string, datadir.Limits, error) {
	others := len(backends) - 1
	conn, err := a.server.Connect(ctx)
	if err != nil {
		return nil, datadir.Limits{}, err
	}
	defer query.Close(conn)
	if text := TooOld(a.deps.Backend, conn.PgConn); text != "" {
		return []string{text}, datadir.Limits{}, nil // the queries below would fail
	}
	own, err := queryLimits(ctx, conn)
	if err != nil {
		return nil, datadir.Limits{}, err
	}
	known := strings.Builder{}
	for i := range backends {
		known.WriteString(sqlquote.Literal(backends[i].Name) + ", ")
	}
	known.WriteString("''")
	row, err := query.Row(ctx, conn, `SELECT
		current_user, current_setting('is_superuser'), current_setting('wal_level'), current_setting('hot_standby'), current_setting('full_page_writes'),
		current_setting('wal_log_hints') = 'on' OR current_setting('data_checksums') = 'on',
		current_setting('max_wal_senders'), current_setting('max_replication_slots'),
		(SELECT count(*) FROM pg_replication_slots WHERE NOT starts_with(slot_name, '`+plan.SlotPrefix+`')
			AND NOT (temporary AND starts_with(slot_name, 'pg_repack_'))), -- REPACK has max_repack_replication_slots
		(SELECT string_agg(DISTINCT application_name, ', ') FROM pg_stat_replication r
			WHERE sync_state IN ('sync', 'quorum') AND (replay_lsn IS NULL OR EXISTS (
				SELECT FROM pg_replication_slots WHERE active_pid = r.pid AND slot_type = 'logical'))),
		(SELECT string_agg(DISTINCT application_name, ', ') FROM pg_stat_replication r
			WHERE sync_state IN ('sync', 'quorum') AND replay_lsn IS NOT NULL AND application_name NOT IN (`+known.String()+`) AND NOT EXISTS (
				SELECT FROM pg_replication_slots WHERE active_pid = r.pid AND (slot_type = 'logical' OR starts_with(slot_name, '`+plan.SlotPrefix+`')))),
		current_setting('synchronous_standby_names'),
		(SELECT string_agg(name, ', ') FROM pg_settings WHERE name LIKE 'recovery_target%' AND name NOT IN ('recovery_target_timeline',
			'recovery_target_action', 'recovery_target_inclusive') AND setting <> '' AND NOT pg_is_in_recovery()
			AND NOT pending_restart), -- a target that has been removed stays in effect until the next start
		(SELECT source = 'command line' FROM pg_settings WHERE name = 'synchronous_standby_names'),
		current_setting('server_version_num'), current_setting('restore_command')`)
	if err != nil {
		return nil, datadir.Limits{}, err
	}
	var all []string
	add := func(format string, args ...any) {
		all = append(all, a.deps.Backend+": "+fmt.Sprintf(format, args...))
	}
	// A server on a DRBD disk is never rewound or rebuilt, and it may have no standbys.
	shared, addForStandbys := a.cfg.Storage != nil, add
	if shared && others == 0 {
		addForStandbys = func(string, ...any) {}
	}
	r := query.Reader{Row: row}
	if user, super := r.Text(), r.Text(); super != "on" {
		add("the role %s in agent.connect is not a superuser: in a failover, this server can neither be promoted nor follow another server", user)
	}
	if err := a.checkReplaceable(); err != nil && !shared {
		add("%v", err)
	}
	if err := a.server.CheckVolumes(); err != nil {
		add("the agent would not start this server again, because %v", err)
	}
	data := a.server.DataDir()
	if err := a.checkUserFiles(data); err != nil && !shared {
		add("%v", err)
	}
	_ = walkConfiguration(data, func(rel string, _ fs.FileInfo) error {
		if errors.Is(unix.Access(filepath.Join(data, rel), unix.R_OK), fs.ErrPermission) {
			addForStandbys("the server cannot read %s: while that file exists, no other server can be rebuilt or rewound from this one", filepath.Join(data, rel))
		}
		return nil
	})
	if level := r.Text(); level == "minimal" {
		addForStandbys("wal_level is minimal: no standby can replicate from this server")
	}
	if r.Text() == "off" && !shared {
		add("hot_standby is off: as a standby, this server cannot be queried and is never promoted")
	}
	if r.Text() == "off" {
		addForStandbys("full_page_writes is off: no other server can be rewound from this one")
	}
	if r.Text() == "f" && !shared {
		add("data checksums and wal_log_hints are both off: after a crash as the primary, this server needs a rebuild instead of a rewind")
	}
	senders, slots, foreign := r.Number(), r.Number(), r.Number()
	if want := uint64(others) + 2; senders < want {
		addForStandbys("max_wal_senders is %d: as the primary, this server needs %d, one for each standby and two for a base backup", senders, want)
	}
	if want := uint64(others) + foreign; slots < want {
		addForStandbys("max_replication_slots is %d: this server needs %d, one for each other server plus %d for slots that are not pgproxy's", slots, want, foreign)
	}
	if receivers := r.Text(); receivers != "" { // receivers such as pg_receivewal and logical subscribers
		add("synchronous_standby_names lets %s confirm commits, but it is not a standby: commits that only it has are lost in a failover", receivers)
	}
	if unknownStandbys := r.Text(); unknownStandbys != "" {
		add("synchronous_standby_names lets %s confirm commits, but it is not in backends: a failover waits for an operator, because that standby may be the only one with a commit", unknownStandbys)
	}
	names, namesErr := cluster.ParseSyncNames(r.Text())
	if targets := r.Text(); targets != "" {
		add("%s is left from a restore: if this server is started as a standby outside pgproxy, WAL replay stops at that target", targets)
	}
	overrides := targetOverrides(data, a.server.ConfigFile())
	needed := slices.DeleteFunc(overrides.Names(), func(name string) bool { return !overrides[name].Set })
	if len(needed) > 0 && disk.Exists(filepath.Join(data, "standby.signal")) {
		add("%s is left from a restore: remove it from postgresql.conf; until then pgproxy overrides it, and backups of this standby contain the override", needed[0])
	}
	if fixed := r.Text() == "t"; fixed && a.deps.State != nil && a.deps.State().Guarantee != nil {
		add("synchronous_standby_names is set on the command line: as the primary, this server would not wait for the standbys that pgproxy chooses (failover.synchronous)")
	}
	if update := releaseWithSyncFix(r.Number()); update != "" && a.deps.Bounds().Synchronous {
		add("this PostgreSQL version does not wait for synchronous standbys for a moment after each start (failover.synchronous): update it to PostgreSQL %s", update)
	}
	if r.Text() == "" && len(a.cfg.RebuildCommand) > 0 && !a.restoreCommand.Active() {
		add("%s: set it, or remove that key", noRestoreCommandText)
	}
	// Check that synchronous_standby_names would list enough other servers if this one became the primary.
	// Skip that if pgproxy manages the setting, because the promotion then sets it.
	if namesErr == nil && !a.synchronous.OwnsNames() {
		if otherNames := slices.DeleteFunc(names.Names, a.isOwnName); len(otherNames) < names.Num && !slices.Contains(otherNames, "*") {
			add("synchronous_standby_names lists %d other servers but requires %d: if this server became the primary, commits would wait forever", len(otherNames), names.Num)
		}
	}
	copies, err := a.files.mirroredSlots()
	if err != nil {
		return nil, datadir.Limits{}, err
	}
	idle, err := idleSlots(ctx, conn, idleSlotThreshold, copies)
	if err != nil {
		return nil, datadir.Limits{}, err
	}
	for _, text := range idle {
		add("%s", text)
	}
	role := a.cfg.Replication.User
	rights, err := query.Rows(ctx, conn, `SELECT rolcanlogin AND (rolreplication OR rolsuper), bool_and(has_function_privilege(r.oid, f, 'EXECUTE'))
		FROM pg_roles r, unnest(ARRAY['pg_ls_dir(text,boolean,boolean)', 'pg_stat_file(text,boolean)',
			'pg_read_binary_file(text)', 'pg_read_binary_file(text,bigint,bigint,boolean)']) f
		WHERE rolname = `+sqlquote.Literal(role)+` GROUP BY r.oid, rolcanlogin, rolreplication, rolsuper`)
	switch {
	case err != nil:
		return nil, datadir.Limits{}, err
	case len(rights) == 0:
		addForStandbys("there is no role %q (agent.replication.user)", role)
	case rights[0][0] != "t":
		addForStandbys("the role %q needs LOGIN and REPLICATION", role)
	case rights[0][1] != "t":
		addForStandbys("the role %q lacks the privileges that pg_rewind needs: as a superuser, run the output of `pgproxy setup-sql --replication %s`", role, role)
	}
	return all, own, r.Err
}

// VersionNeeded is the end of each text that TooOld returns.
const VersionNeeded = "pgproxy needs PostgreSQL 13 or later"

// TooOld returns a warning if the named server, which conn leads to, has an unsupported version. Otherwise it
// returns "".
func TooOld(backend string, conn *pgconn.PgConn) string {
	version, _, _ := strings.Cut(conn.ParameterStatus("server_version"), " ")
	var major int
	if _, err := fmt.Sscanf(version, "%d", &major); err != nil || major >= 13 {
		return ""
	}
	return fmt.Sprintf("%s: the server has version %s, but %s", backend, version, VersionNeeded)
}

// releaseWithSyncFix returns the minor release that the given server_version_num has to be updated to, so
// that commits wait for a synchronous standby right from the start of the server. It returns "" if the
// version already has that fix. See the release notes of May 2025: "Fix race condition in handling of
// synchronous_standby_names immediately after startup".
func releaseWithSyncFix(version uint64) (newer string) {
	major, minor := version/10000, version%10000
	if first := map[uint64]uint64{13: 21, 14: 18, 15: 13, 16: 9, 17: 5}[major]; minor < first {
		return fmt.Sprintf("%d.%d", major, first)
	}
	return ""
}

// loginError logs in to b as the replication role and describes why that fails. If use is nil, it opens a
// replication connection. Otherwise it opens an SQL connection and passes it to use.
//
// It returns "" on success, and for these failures:
//   - a transient error;
//   - invalid connection options, which Config.Lacks reports;
//   - an unreachable server while health checks are running, because they report it, unless they reach the
//     server and only its replication address is unreachable;
//   - an unreachable DRBD host, because only one of the two hosts runs a server.
func (a *Agent) loginError(ctx context.Context, b *cluster.Backend, purpose string, use func(context.Context, query.Session)) string {
	ctx, cancel := context.WithTimeout(ctx, a.cfg.Timeout)
	defer cancel()
	conn, err := a.connectTo(ctx, b, use == nil)
	if err == nil {
		defer query.Close(conn)
		if use != nil {
			use(ctx, conn)
		}
	}
	reportedByProbes := a.deps.Observations != nil && (a.addressOf(b) == b.Address || !a.deps.Observations()[b.Name].Ready)
	pg, refused := errors.AsType[*pgconn.PgError](err)
	_, unreadable := errors.AsType[*pgconn.ParseConfigError](err)
	switch {
	case err == nil, unreadable, refused && isTransient(pg.Code), (reportedByProbes || b.Storage != "") && isUnreachable(err):
		return ""
	case refused:
		return fmt.Sprintf("%s rejects the role %s from %s (%s): %s", b.Name, a.cfg.Replication.User, a.deps.Backend, purpose, pg.Message)
	}
	why := strings.Join(strings.Fields(errors.Unwrap(err).Error()), " ")
	return fmt.Sprintf("%s cannot connect to %s (%s): %s", a.deps.Backend, b.Name, a.addressOf(b), why)
}

// isUnreachable reports whether err means that the server was not reached or closed the connection. It
// returns false for a TLS alert from the server.
func isUnreachable(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op != "remote error" || pgconn.Timeout(err) || errors.Is(err, context.Canceled) ||
		errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// logMissingPrerequisites checks the prerequisites and logs each missing one when it first appears.
func (f *problemFinder) logMissingPrerequisites(ctx context.Context) {
	now := f.a.Lacks(ctx)
	for _, text := range now {
		if !slices.Contains(f.missingPrerequisites, text) {
			f.a.log.Warn("a prerequisite for failover is missing", "what", text)
		}
	}
	f.missingPrerequisites, f.prerequisitesCheckedAt = now, time.Now()
}
