package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/procfs"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
)

// This file checks the settings and rules with which the server would start again. PostgreSQL's programs and views
// read the files, so that the verdict is the server's own.

// resolveTimeout keeps a silent name server from using up the time of a check.
const resolveTimeout = 2 * time.Second

// CheckStart returns an error if the running server would not start again, or would then not work as it does now.
// With fresh, it repeats the trial start even if its inputs are unchanged.
func (k *Keeper) CheckStart(ctx context.Context, conn query.Conn, fresh bool) error {
	c := k.newPass(k.deps.State().Backends, nil)
	c.fresh = fresh
	err := c.checkStart(ctx, conn)
	for _, d := range c.result.defects() {
		if d.Blocks&cluster.CanStart != 0 {
			return errors.New(d.String())
		}
	}
	return cmp.Or(err, c.untried)
}

// cannotStart records that the server would not start because of err, unless that is nil.
func (c *pass) cannotStart(err error, advice string) {
	if err != nil {
		c.add(partServer, cluster.Defect{Blocks: cluster.CanStart, Text: oneLine(err), Advice: advice})
	}
}

// startQuery returns the facts on which the needed settings depend, and the places of the server's files.
const startQuery = `SELECT current_setting('data_checksums'), (SELECT count(*) FROM pg_replication_slots WHERE NOT starts_with(slot_name, '` + plan.SlotPrefix + `')
		AND NOT (temporary AND starts_with(slot_name, 'pg_repack_'))), -- REPACK has max_repack_replication_slots
	` + local.LibraryDirectory + `, current_setting('server_version_num'), pg_current_logfile(), pg_is_in_recovery(),
	(SELECT count(*) FROM pg_replication_slots WHERE NOT temporary), (SELECT count(*) FROM pg_prepared_xacts),
	(SELECT min(slot_name::text) FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary), ` + local.WritableRole

// checkStart checks everything that a start reads.
func (c *pass) checkStart(ctx context.Context, conn query.Conn) error {
	c.cannotStart(c.deps.Server.CheckVolumes(), "")
	row, err := query.Row(ctx, conn, startQuery)
	if err != nil {
		return err
	}
	r := query.Reader{Row: row}
	c.server.Checksums, c.server.OtherSlots = r.Text() == "on", int(r.Number())
	c.server.RewindOnly = !c.server.OnDRBD && c.deps.CanRebuild() != nil
	libraries, version, logFile := r.Text(), r.Number(), r.Text()
	inRecovery := r.Text() == "t"
	stored := readiness.Stored{Version: version, Slots: r.Number(), Prepared: r.Number(), LogicalSlot: r.Text()}
	writableRole := r.Text() == "t"
	if inRecovery {
		c.checkStandbySignal()
	}
	c.checkDataDirectory(version)
	c.checkGroups(ctx)
	if !c.checkPrograms(ctx) || !c.checkAutoConf() {
		return ctx.Err()
	}
	if valid, err := c.readValues(ctx, conn); !valid {
		return err
	}
	c.add(partServer, readiness.CheckSettings(c.server, c.values)...)
	c.add(partServer, readiness.CheckStart(c.server, c.values, stored, hostMemory())...)
	if !writableRole {
		c.add(partServer, readiness.CheckWritable(c.server, c.values, inRecovery)...)
	}
	c.checkListenNames(ctx)
	c.checkLibraries(libraries)
	c.checkMovedFiles()
	c.checkOutsideFiles(logFile)
	return errors.Join(r.Err, c.checkRules(ctx, conn), c.checkTrial(ctx, libraries, version))
}

// fileSettings lists the settings that name the files of a start, or decide whether it needs them.
var fileSettings = []string{
	"shared_preload_libraries", "session_preload_libraries", "unix_socket_directories", "logging_collector", "log_directory", "ssl", "port",
	"data_directory", "hba_file", "dynamic_shared_memory_type", "local_preload_libraries", "log_filename",
}

// valuesQuery returns the value of each of the given settings, whether it is from the command line, and whether the files differ.
const valuesQuery = query.Quietly + `SELECT s.name, s.setting, s.source = 'command line',
		coalesce(f.setting NOT IN (s.setting, current_setting(s.name)), s.source = 'configuration file')
	FROM pg_settings s LEFT JOIN (SELECT DISTINCT ON (1) lower(name) AS name, setting FROM pg_file_settings ORDER BY 1, seqno DESC) f USING (name)
	WHERE s.name IN (%s)`

// readValues fills in c.values. It returns false if the query fails, or the server's program rejects the files.
func (c *pass) readValues(ctx context.Context, conn query.Conn) (valid bool, err error) {
	names := slices.Concat(fileSettings, readiness.StartSettings)
	for _, s := range readiness.Settings(c.server) {
		names = append(names, s.Name)
	}
	for _, l := range datadir.StandbyLimits {
		names = append(names, l.Name)
	}
	for i := range names {
		names[i] = sqlquote.Literal(names[i])
	}
	rows, err := query.Rows(ctx, conn, fmt.Sprintf(valuesQuery, strings.Join(names, ", ")))
	if err != nil {
		return false, err
	}
	c.values = readiness.Values{Running: map[string]string{}, Configured: map[string]string{}}
	host, err := c.deps.Server.Startup()
	if err != nil {
		c.cannotStart(err, "correct that file on "+c.server.Name)
		return false, nil
	}
	if len(host.Control) > 0 && !c.deps.StartCommand {
		const invalidArguments = 1 // exit status of pg_ctl status
		_, err := c.deps.Server.Command(ctx, "pg_ctl", append([]string{"status", "-D", c.deps.Server.DataDir()}, host.Control...)...).Output()
		if exit, failed := errors.AsType[*exec.ExitError](err); failed && exit.ExitCode() == invalidArguments {
			c.cannotStart(fmt.Errorf("pg_ctl refuses the options in pg_ctl.conf: %w", local.CommandError(err)), "correct that file on "+c.server.Name)
		}
	}
	// The agent cannot see the options that a start command or pg_ctl adds, and assumes that they stay as they are.
	hiddenOptions := c.deps.StartCommand || len(host.Control) > 0
	ask := map[string]bool{"shared_preload_libraries": true} // Each question costs a process, and any one judges all files.
	kept := map[string]bool{}
	for _, row := range rows {
		name, fromOption, filesDiffer := row[0], row[2] == "t", row[3] == "t"
		c.values.Running[name], c.values.Configured[name] = row[1], row[1]
		if kept[name] = fromOption && hiddenOptions; !kept[name] && (fromOption || filesDiffer) {
			ask[name] = true
		}
	}
	for _, name := range slices.Sorted(maps.Keys(ask)) {
		value, err := c.deps.Server.ConfiguredValue(ctx, slices.Concat(c.deps.Server.ConfigOption(), host.Options), name)
		if ctx.Err() != nil {
			return false, ctx.Err()
		} else if err != nil { // A reload ignores such files too, so the agent could not point the server at a new primary.
			c.add(partServer, cluster.Defect{Blocks: cluster.AllAbilities, Text: oneLine(err), Advice: "correct that file on " + c.server.Name})
			return false, nil
		}
		if !kept[name] {
			c.values.Configured[name] = value
		}
	}
	return true, nil
}

// checkListenNames finds a name in listen_addresses that does not resolve, and without which the other hosts could not
// connect after a restart. getent uses the C library as the server does, whose sources this program may lack.
func (c *pass) checkListenNames(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	const notFound = 2 // exit status of getent
	c.add(partServer, readiness.CheckListenNames(c.server, c.values, func(name string) bool {
		exit, failed := errors.AsType[*exec.ExitError](exec.CommandContext(ctx, "getent", "ahosts", "--", name).Run())
		return failed && exit.ExitCode() == notFound
	})...)
}

// hostMemory reads /proc/meminfo. The result is zero if that fails.
func hostMemory() readiness.Memory {
	var info procfs.Meminfo
	if proc, err := procfs.NewDefaultFS(); err == nil {
		info, _ = proc.Meminfo()
	}
	size := func(field *uint64) uint64 { return *cmp.Or(field, new(uint64)) }
	return readiness.Memory{Total: size(info.MemTotalBytes) + size(info.SwapTotalBytes), HugePages: size(info.HugetlbBytes)}
}

// checkLibraries looks for the libraries that a login and a standby load. dir is local.LibraryDirectory.
func (c *pass) checkLibraries(dir string) {
	plugins := dir
	if dir != "" {
		plugins = filepath.Join(dir, "plugins")
	}
	for _, l := range []struct{ setting, dir string }{{"session_preload_libraries", dir}, {"local_preload_libraries", plugins}} {
		if err := pgconf.CheckLibraries(l.setting, c.values.Configured[l.setting], l.dir); err != nil { // A promotion's reload applies them too.
			c.add(partServer, cluster.Defect{
				Blocks: cluster.CanStart | cluster.CanLead, Text: err.Error(), Advice: "install that library on " + c.server.Name + ", or correct the setting",
			})
		}
	}
	if _, missing := pgconf.FindLibrary(dir, readiness.ReceiverLibrary); missing && !c.server.OnDRBD {
		c.add(partServer, cluster.Defect{
			Blocks: cluster.CanFollow, Text: fmt.Sprintf("the library %s in %s is missing or unreadable", readiness.ReceiverLibrary, dir), Advice: "reinstall PostgreSQL's server package on " + c.server.Name,
		})
	}
}
