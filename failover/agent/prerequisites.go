package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/libpq"
	"github.com/pgproxy/pgproxy/internal/sqlquote"
)

// lacksEvery is how often Lacks is asked for.
const prerequisitesInterval = time.Minute

// Lack is something that an agent will need and does not find.
type Lack struct {
	Key  string // of the configuration
	Text string
}

// Lacks looks at the files that the configuration names.
func (c Config) Lacks() []Lack {
	var all []Lack
	var missing []string
	programs := []string{"postgres", "pg_ctl", "pg_controldata"}
	if c.Storage == nil { // a server on two hosts is never rewound or copied
		programs = append(programs, "pg_rewind", "pg_basebackup")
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
		all = append(all, Lack{"agent.bin_directory", "cannot run " + strings.Join(missing, ", ")})
	}
	if c.ConfigFile != "" && !exists(c.ConfigFile) {
		all = append(all, Lack{"agent.config_file", "there is no " + c.ConfigFile})
	}
	unknown, err := libpq.UnknownKeywords(c.Replication.Options)
	if err != nil {
		all = append(all, Lack{"agent.replication.options", fmt.Sprintf("nobody can connect with them: %s", libpq.Reason(err))})
	}
	for _, word := range unknown {
		all = append(all, Lack{"agent.replication.options", fmt.Sprintf("libpq has no keyword %q: a standby could not connect", word)})
	}
	unknown, _ = libpq.UnknownKeywords(c.Connect) // Validate has seen whether it can be read
	for _, word := range unknown {
		all = append(all, Lack{"agent.connect", fmt.Sprintf("libpq has no keyword %q: it is ignored", word)})
	}
	return all
}

// Lacks asks the servers for what would keep this one from being a primary or from coming
// back as a standby. It is nil where the local server cannot be asked.
func (a *Agent) Lacks(ctx context.Context) []string {
	state := a.deps.State()
	if !a.deps.Managed || state.Backend(a.deps.Backend) == nil {
		return nil
	}
	all, err := a.checkPrerequisites(ctx, state.Backends)
	if err != nil {
		return nil
	}
	return all
}

// Missing is what Lacks and Weaknesses say, for a server that has no agent yet, and which servers cannot be reached, because nobody
// probes them. The error is that the local server was not asked: the result is what the others said.
func Missing(ctx context.Context, cfg Config, backend, password string, backends []cluster.Backend, bounds Bounds) ([]string, error) {
	a := &Agent{cfg: cfg, deps: Deps{Backend: backend, Bounds: func() Bounds { return bounds }}}
	a.password.Store(&password)
	a.savedLayout.Store(&layout{})
	all, err := a.checkPrerequisites(ctx, backends)
	return append(all, a.Weaknesses(ctx)...), err
}

// missing asks all servers at the same time, so that it takes no longer than the slowest one.
func (a *Agent) checkPrerequisites(ctx context.Context, backends []cluster.Backend) ([]string, error) {
	if a.cfg.Storage != nil { // the other host has this same server: nothing is replicated between them
		backends = slices.DeleteFunc(slices.Clone(backends), func(b cluster.Backend) bool { return b.Storage != "" && b.Name != a.deps.Backend })
	}
	var asked sync.WaitGroup
	var all []string
	var own limits
	var err error
	asked.Go(func() { all, own, err = a.checkLocalPrerequisites(ctx, backends) })
	refusals, theirs := make([]string, 2*len(backends)), make([]limits, len(backends))
	for i := range backends {
		b := &backends[i]
		if b.Name == a.deps.Backend || b.Status == cluster.StatusDetached {
			continue
		}
		asked.Go(func() { refusals[2*i] = a.loginError(ctx, b, "replication", nil) })
		asked.Go(func() { refusals[2*i+1] = a.loginError(ctx, b, "database postgres, for pg_rewind", &theirs[i]) })
	}
	asked.Wait()
	if err == nil {
		all = append(all, a.lowLimits(own, backends, theirs)...)
	}
	refusals = slices.Compact(refusals) // one that cannot be reached says the same twice
	return append(all, slices.DeleteFunc(refusals, func(r string) bool { return r == "" })...), err
}

// lowLimits compares what the local server has with the others, each of which may be its primary one day.
func (a *Agent) lowLimits(own limits, backends []cluster.Backend, theirs []limits) []string {
	var all []string
	for i, l := range standbyLimits {
		most, on := own[i], ""
		for j := range theirs {
			if theirs[j][i] > most {
				most, on = theirs[j][i], backends[j].Name
			}
		}
		if on != "" {
			all = append(all, fmt.Sprintf("%s: %s is %d, and %d on %s: a standby must not have less than its primary", a.deps.Backend, l.name, own[i], most, on))
		}
	}
	return all
}

// localLacks looks at the settings of the local server (PostgreSQL manual, "Replication" and
// pg_rewind) and at the replication role, which is the same on all servers.
func (a *Agent) checkLocalPrerequisites(ctx context.Context, backends []cluster.Backend) ([]string, limits, error) {
	others := len(backends) - 1
	conn, err := a.connect(ctx)
	if err != nil {
		return nil, limits{}, err
	}
	defer closeConn(conn)
	own, err := queryLimits(ctx, conn)
	if err != nil {
		return nil, limits{}, err
	}
	known := strings.Builder{}
	for i := range backends {
		known.WriteString(sqlquote.Literal(backends[i].Name) + ", ")
	}
	known.WriteString("''")
	row, err := query(ctx, conn, `SELECT
		current_user, current_setting('is_superuser'), current_setting('wal_level'), current_setting('hot_standby'), current_setting('full_page_writes'),
		current_setting('wal_log_hints') = 'on' OR current_setting('data_checksums') = 'on',
		current_setting('max_wal_senders'), current_setting('max_replication_slots'),
		(SELECT count(*) FROM pg_replication_slots WHERE NOT starts_with(slot_name, '`+slotPrefix+`')),
		(SELECT string_agg(DISTINCT application_name, ', ') FROM pg_stat_replication r
			WHERE sync_state IN ('sync', 'quorum') AND (replay_lsn IS NULL OR EXISTS (
				SELECT FROM pg_replication_slots WHERE active_pid = r.pid AND slot_type = 'logical'))),
		(SELECT string_agg(DISTINCT application_name, ', ') FROM pg_stat_replication r
			WHERE sync_state IN ('sync', 'quorum') AND replay_lsn IS NOT NULL AND application_name NOT IN (`+known.String()+`) AND NOT EXISTS (
				SELECT FROM pg_replication_slots WHERE active_pid = r.pid AND (slot_type = 'logical' OR starts_with(slot_name, '`+slotPrefix+`')))),
		current_setting('synchronous_standby_names'),
		(SELECT string_agg(name, ', ') FROM pg_settings WHERE name LIKE 'recovery_target%' AND name NOT IN ('recovery_target_timeline',
			'recovery_target_action', 'recovery_target_inclusive') AND setting <> '' AND NOT pg_is_in_recovery()),
		(SELECT source = 'command line' FROM pg_settings WHERE name = 'synchronous_standby_names'),
		current_setting('server_version_num')`)
	if err != nil {
		return nil, limits{}, err
	}
	var all []string
	add := func(format string, args ...any) {
		all = append(all, a.deps.Backend+": "+fmt.Sprintf(format, args...))
	}
	// A server on two hosts is never rewound or copied, and may have no standby.
	shared, addForStandbys := a.cfg.Storage != nil, add
	if shared && others == 0 {
		addForStandbys = func(string, ...any) {}
	}
	r := rowReader{row: row}
	if user, super := r.text(), r.text(); super != "on" {
		add("%s is no superuser (agent.connect): in a failover it can neither be promoted nor follow another server", user)
	}
	if err := a.checkReplaceable(); err != nil && !shared {
		add("%v", err)
	}
	data := a.dataDir()
	if err := a.checkUserFiles(data); err != nil && !shared {
		add("%v", err)
	}
	_ = walkConfiguration(data, func(rel string, _ fs.FileInfo) error {
		if errors.Is(unix.Access(filepath.Join(data, rel), unix.R_OK), fs.ErrPermission) {
			addForStandbys("%s may not be read by the server: while it is there, no other one can be copied from this or rewound to it", filepath.Join(data, rel))
		}
		return nil
	})
	if level := r.text(); level == "minimal" {
		addForStandbys("wal_level is minimal: no standby can follow it")
	}
	if r.text() == "off" && !shared {
		add("hot_standby is off: as a standby it cannot be asked, and is never promoted")
	}
	if r.text() == "off" {
		addForStandbys("full_page_writes is off: no other server can be rewound to it")
	}
	if r.text() == "f" && !shared {
		add("it has neither data checksums nor wal_log_hints: after a crash as the primary it is copied anew instead of rewound")
	}
	senders, slots, foreign := r.number(), r.number(), r.number()
	if want := uint64(others) + 2; senders < want {
		addForStandbys("max_wal_senders is %d: as the primary it needs %d, one for each standby and two for a copy", senders, want)
	}
	if want := uint64(others) + foreign; slots < want {
		addForStandbys("max_replication_slots is %d: it needs %d, one for each other server beside the %d of others", slots, want, foreign)
	}
	if receivers := r.text(); receivers != "" { // pg_receivewal and subscribers
		add("synchronous_standby_names lets %s acknowledge, which is no standby: rows that only it has are lost in a failover", receivers)
	}
	if unknownStandbys := r.text(); unknownStandbys != "" {
		add("synchronous_standby_names lets %s acknowledge, which is not in backends: a failover waits for you, because it may alone have a commit", unknownStandbys)
	}
	names, namesErr := cluster.ParseSyncNames(r.text())
	if targets := r.text(); targets != "" {
		add("%s is left from a restore: if this server is started as a standby by others than pgproxy, it replays no more log than that", targets)
	}
	if needed, _ := targetOverrides(data, a.configFile()); len(needed) > 0 && exists(filepath.Join(data, "standby.signal")) {
		add("%s is left from a restore: remove it from postgresql.conf, because pgproxy overrides it, also in backups of this standby", needed[0].name)
	}
	if fixed := r.text() == "t"; fixed && a.deps.State != nil && a.deps.State().Guarantee != nil {
		add("synchronous_standby_names is set on its command line: as the primary it does not wait for the standbys that pgproxy chooses (failover.synchronous)")
	}
	if update := releaseWithSyncFix(r.number()); update != "" && a.deps.Bounds().Synchronous {
		add("for a moment after each start commits wait for no standby (failover.synchronous): update it to PostgreSQL %s", update)
	}
	if namesErr == nil && !a.files.ownsSyncNames() { // else a promotion sets it
		if otherNames := slices.DeleteFunc(names.Names, a.isOwnName); len(otherNames) < names.Num && !slices.Contains(otherNames, "*") {
			add("synchronous_standby_names has %d names beside its own, and commits wait for %d: as the primary it would keep them waiting for ever", len(otherNames), names.Num)
		}
	}
	copies, err := a.files.mirroredSlots()
	if err != nil {
		return nil, limits{}, err
	}
	idle, err := idleSlots(ctx, conn, idleSlotThreshold, copies)
	if err != nil {
		return nil, limits{}, err
	}
	for _, text := range idle {
		add("%s", text)
	}
	role := a.cfg.Replication.User
	rights, err := queryRows(ctx, conn, `SELECT rolcanlogin AND (rolreplication OR rolsuper), bool_and(has_function_privilege(r.oid, f, 'EXECUTE'))
		FROM pg_roles r, unnest(ARRAY['pg_ls_dir(text,boolean,boolean)', 'pg_stat_file(text,boolean)',
			'pg_read_binary_file(text)', 'pg_read_binary_file(text,bigint,bigint,boolean)']) f
		WHERE rolname = `+sqlquote.Literal(role)+` GROUP BY r.oid, rolcanlogin, rolreplication, rolsuper`)
	switch {
	case err != nil:
		return nil, limits{}, err
	case len(rights) == 0:
		addForStandbys("there is no role %q (agent.replication.user)", role)
	case rights[0][0] != "t":
		addForStandbys("the role %q needs LOGIN and REPLICATION", role)
	case rights[0][1] != "t":
		addForStandbys("the role %q may not read what pg_rewind needs: as a superuser run what `pgproxy setup-sql --replication %s` prints", role, role)
	}
	return all, own, r.err
}

// waitsFromStart returns the first release in which commits wait for a synchronous standby from the start of the server, if it is newer
// than the one with that number. (Release notes of May 2025: "Fix race condition in handling of synchronous_standby_names immediately
// after startup".)
func releaseWithSyncFix(version uint64) (newer string) {
	major, minor := version/10000, version%10000
	if first := map[uint64]uint64{13: 21, 14: 18, 15: 13, 16: 9, 17: 5}[major]; minor < first {
		return fmt.Sprintf("%d.%d", major, first)
	}
	return ""
}

// refusal logs in to another server, for replication or to read its limits, and returns why that fails; "": it does
// not. One that cannot be reached is the matter of the probes, where there are any, and options that cannot be read are
// that of Config.Lacks. Of two hosts that have one disk, one has no server.
func (a *Agent) loginError(ctx context.Context, b *cluster.Backend, purpose string, theirs *limits) string {
	ctx, cancel := context.WithTimeout(ctx, a.cfg.Timeout)
	defer cancel()
	conn, err := a.connectTo(ctx, b, theirs == nil)
	if err == nil {
		defer closeConn(conn)
		if theirs != nil {
			*theirs, _ = queryLimits(ctx, conn) // zero where it has ended meanwhile
		}
	}
	pg, refused := errors.AsType[*pgconn.PgError](err)
	_, unreadable := errors.AsType[*pgconn.ParseConfigError](err)
	switch {
	case err == nil, unreadable, refused && isTransient(pg.Code), (a.deps.Observations != nil || b.Storage != "") && isUnreachable(err):
		return ""
	case refused:
		return fmt.Sprintf("%s does not let %s in from %s (%s): %s", b.Name, a.cfg.Replication.User, a.deps.Backend, purpose, pg.Message)
	}
	why := strings.Join(strings.Fields(errors.Unwrap(err).Error()), " ")
	return fmt.Sprintf("%s cannot connect to %s (%s): %s", a.deps.Backend, b.Name, b.Address, why)
}

// unanswered reports that a server was not reached, or has hung up. What is wrong with TLS is neither.
func isUnreachable(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op != "remote error" || pgconn.Timeout(err) || errors.Is(err, context.Canceled) ||
		errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// logLacks tells of each lack once for as long as it lasts.
func (a *Agent) logMissingPrerequisites(ctx context.Context) {
	now := a.Lacks(ctx)
	for _, text := range now {
		if !slices.Contains(a.missingPrerequisites, text) {
			a.log.Warn("missing for a failover", "what", text)
		}
	}
	a.missingPrerequisites, a.prerequisitesCheckedAt = now, time.Now()
}
