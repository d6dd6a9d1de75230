package pgupgrade

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// Manual ends the message that refuses an installation.
const Manual = `; follow "Major upgrade by hand" in upgrades.md instead`

// These are the major versions to which an upgrade is tested.
const (
	oldestTarget = 17
	newestTarget = 19
	// keepsSlots is the first version whose logical slots pg_upgrade carries over.
	keepsSlots = 17
	// keepsStatistics is the first version that gets the planner's statistics from pg_upgrade.
	keepsStatistics = 18
	// changesDefaults is the version that turns jit off, and needs twice the max_locks_per_transaction for as many locks.
	changesDefaults = 19
)

// plainPath matches the paths that need no quoting in pg_upgrade's shell commands, in a pattern or in a configuration file.
var plainPath = regexp.MustCompile(`^/[\w./+-]+$`)

// CheckPaths returns an error if the plan has versions or paths that are not supported.
func (p *Plan) CheckPaths() error {
	switch {
	case p.To <= p.From:
		return fmt.Errorf("the server has version %d, so %d is no upgrade", p.From, p.To)
	case p.To < oldestTarget || p.To > newestTarget:
		return fmt.Errorf("pgproxy upgrades only to the versions %d to %d%s", oldestTarget, newestTarget, Manual)
	case slices.ContainsFunc([]string{p.New.Data, p.New.Bin}, func(dir string) bool { return within(dir, p.Old.Data) || within(dir, p.Old.ConfigDirectory()) }):
		return errors.New("the new data directory and programs must be outside the old version's directories, which are deleted in the end")
	}
	for _, path := range []string{p.Old.Data, p.Old.Config, p.Old.Bin, p.New.Data, p.New.Config, p.New.Bin} {
		if !plainPath.MatchString(path) {
			return fmt.Errorf("the path %q is not absolute, or has special characters%s", path, Manual)
		}
	}
	return nil
}

// Facts describe the running server of the old version.
type Facts struct {
	Primary     bool
	InstallUser bool // the agent's role is the one that initdb has created
	Encoding    string
	Collate     string
	Ctype       string
	Checksums   bool
	SegmentMB   int
	GroupAccess bool
	Bytes       uint64
	Tablespaces map[string]uint64 // the parts of Bytes that are outside the data directory, by directory
	Databases   []string

	Transactions  int // prepared transactions
	Subscriptions int
	Slots         []string // logical slots
	IdleSlots     []string // those of Slots that have no consumer
	OtherSlots    []string // physical slots that are not pgproxy's

	SynchronousNames string
	ArchiveMode      string
	ArchiveCommand   string
	ArchiveLibrary   string
	RestoreCommand   string

	DefaultJIT bool // jit is on only because that is the default
	MaxLocks   int  // max_locks_per_transaction, or 0 if it is not set
}

const factsQuery = `SELECT json_build_object(
	'Primary', NOT pg_is_in_recovery(), 'InstallUser', (SELECT rolname = session_user FROM pg_roles WHERE oid = 10),
	'Encoding', pg_encoding_to_char(encoding), 'Collate', datcollate, 'Ctype', datctype,
	'Checksums', current_setting('data_checksums')::bool, 'SegmentMB', pg_size_bytes(current_setting('wal_segment_size')) >> 20,
	'Bytes', (SELECT sum(pg_database_size(oid)) FROM pg_database), 'Databases', ARRAY(SELECT datname FROM pg_database WHERE datallowconn),
	'Tablespaces', (SELECT json_object_agg(dir, pg_tablespace_size(oid)) FROM pg_tablespace, pg_tablespace_location(oid) dir WHERE dir LIKE '/%'),
	'GroupAccess', current_setting('data_directory_mode') = '0750', 'Transactions', (SELECT count(*) FROM pg_prepared_xacts),
	'Subscriptions', (SELECT count(*) FROM pg_subscription),
	'Slots', ARRAY(SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary ORDER BY 1),
	'IdleSlots', ARRAY(SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT active ORDER BY 1),
	'OtherSlots', ARRAY(SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT temporary AND slot_name !~ '^pgproxy_' ORDER BY 1),
	'SynchronousNames', current_setting('synchronous_standby_names'), 'ArchiveMode', current_setting('archive_mode'),
	'ArchiveCommand', current_setting('archive_command'), 'ArchiveLibrary', current_setting('archive_library', true),
	'DefaultJIT', (SELECT setting::bool AND source = 'default' FROM pg_settings WHERE name = 'jit'),
	'MaxLocks', (SELECT setting::int FROM pg_settings WHERE name = 'max_locks_per_transaction' AND source <> 'default'),
	'RestoreCommand', current_setting('restore_command')) FROM pg_database WHERE datname = 'template0'`

// Circumstances are what Refusal needs to know beyond the server.
type Circumstances struct {
	LoseSlots   bool
	ManagesSync bool // pgproxy writes synchronous_standby_names
}

// Refusal returns all reasons why the server must not be upgraded with the plan, or nil.
func (f *Facts) Refusal(p *Plan, c Circumstances) error {
	var all []error
	refuse := func(when bool, format string, args ...any) {
		if when {
			all = append(all, fmt.Errorf(format, args...))
		}
	}
	refuse(!f.InstallUser, "pg_upgrade needs the superuser that initdb has created, but agent.connect names another role")
	refuse(f.Subscriptions > 0, "the server has subscriptions"+Manual)
	refuse(f.ArchiveMode == "always", "the server has archive_mode = always"+Manual)
	if f.Primary {
		refuse(f.Transactions > 0, "there are prepared transactions; commit them or roll them back")
		refuse(f.SynchronousNames != "" && !c.ManagesSync, "commits wait for a standby, but none exists after the upgrade; "+
			"empty synchronous_standby_names, or use failover.synchronous")
		refuse(len(f.Slots) > 0 && p.From < keepsSlots && !c.LoseSlots,
			"an upgrade from PostgreSQL %d loses the logical slots %s; --lose-slots accepts that", p.From, strings.Join(f.Slots, ", "))
		refuse(len(f.IdleSlots) > 0 && p.From >= keepsSlots,
			"pg_upgrade needs all WAL to be consumed, but these logical slots have no consumer: %s; start the consumers, or drop the slots", strings.Join(f.IdleSlots, ", "))
	}
	changes := func(name, old string) bool {
		value, set := p.Set[name]
		return old == "" || set && value != old || slices.Contains(p.Unset, name)
	}
	elsewhere := f.ArchiveMode == "off" || changes("archive_command", f.ArchiveCommand) && changes("archive_library", f.ArchiveLibrary)
	refuse(p.BeforeArchiving == "" && !(elsewhere && changes("restore_command", f.RestoreCommand)),
		"the new version starts again at timeline 1, so it must not use the old WAL archive; run pgproxy upgrade prepare again, "+
			"with --set for archive_command and any restore_command, or with --before-archiving")
	next := p.ConvertSettings(map[string]string{"archive_mode": f.ArchiveMode, "archive_command": f.ArchiveCommand, "archive_library": f.ArchiveLibrary})
	maps.Copy(next, p.Set)
	refuse(pgconf.IsOn(next["archive_mode"]) && !pgconf.Archives(next), "the new version would have archive_mode = on without an archive_command, "+
		"and never remove WAL; run pgproxy upgrade prepare again, with --set for archive_command or archive_mode")
	return errors.Join(all...)
}

// Notes returns what the operator should know about the upgrade of a primary.
func (f *Facts) Notes(p *Plan) (notes []string) {
	note := func(when bool, format string, args ...any) {
		if when {
			notes = append(notes, fmt.Sprintf(format, args...))
		}
	}
	note(len(f.Slots) > 0 && p.From < keepsSlots, "These logical slots are lost: %s.", strings.Join(f.Slots, ", "))
	note(len(f.Slots) > 0 && p.From >= keepsSlots, "These logical slots are kept: %s. A rollback may lose those that pgproxy slots does not show as protected.", strings.Join(f.Slots, ", "))
	note(len(f.OtherSlots) > 0, "These physical slots are lost, and their receivers need new slots: %s.", strings.Join(f.OtherSlots, ", "))
	note(p.To < keepsStatistics, "PostgreSQL %d starts without statistics. Sampling the tables adds to the pause.", p.To)
	affected := func(name string) bool {
		_, kept := p.CarryOver(name, "")
		return kept && p.From < changesDefaults && p.To >= changesDefaults
	}
	note(f.DefaultJIT && affected("jit"), "PostgreSQL %d turns JIT compilation off. To keep it, prepare the hosts with --set jit=on.", p.To)
	note(f.MaxLocks > 0 && affected("max_locks_per_transaction"), "PostgreSQL %d has room for half as many locks with the same settings. "+
		"To keep their number, prepare the hosts with --set max_locks_per_transaction=%d.", p.To, 2*f.MaxLocks)
	note(p.BeforeArchiving != "", "The new version archives WAL after this command has succeeded: %s", p.BeforeArchiving)
	return append(notes, "Existing backups cannot restore the new version. Take a new one afterward.")
}
