package lb

import (
	"strings"

	"github.com/pgproxy/pgproxy/internal/routing"
)

// Verdict is the result of classifying a query string. If the string contains several statements, the verdict
// combines them all.
type Verdict struct {
	// Read is true if the query may run on a standby. That normally requires that it changes nothing and
	// returns the same result on every server. All other queries go to the primary.
	Read bool
	// Quiet is true if the query writes nothing, locks nothing and leaves no state, so that it is safe to run
	// twice. Its result may still depend on the server, so Quiet does not imply Read.
	Quiet bool
	// Unknown is true if the query calls a function that is not in the cached catalog, or needs the catalog
	// while none is loaded. Read is then false and Effects may be incomplete. The caller should reload the
	// catalog in the background.
	Unknown bool
	// Missing is true if the query string itself names a function or table that is not in the catalog, or
	// needs the catalog while none is loaded.
	Missing bool
	// Unread is true if the query string was not classified, because it is too long or too complex. The query
	// may then do anything.
	Unread bool
	// Evaluates is true if the query may call functions, so that the verdict depends on the catalog.
	Evaluates bool
	// Reason is the reason under which pgproxy routing counts the query if Read is false. It is routing.Standby for
	// a read, and routing.None for a statement that is not counted, such as an UPDATE.
	Reason routing.Reason
	// Why is a human-readable reason why Read is false. It is "" if Read is true.
	Why string
	// Summary is the beginning of the query string without its comments and constants, for the pgproxy log. It
	// is "" if the query string cannot be tokenized reliably.
	Summary string
	// Statements is the number of statements (0 for an empty query). If Unread is true, the statements were
	// not counted and the value is 2.
	Statements int
	Effects    Effect
	// Hint is the target requested by a comment such as /* pgproxy:primary */, or ToAny if there is none.
	Hint Target
	// Show is the argument of a SHOW command that pgproxy handles itself, such as "pool_nodes". It is set
	// only if SHOW is the only statement.
	Show string
	// Name is the name that the statement refers to. It is set only if the query string has a single
	// statement. It is converted to lower case and truncated to 63 bytes as PostgreSQL would do.
	//
	//   - For PREPARE, EXECUTE and DEALLOCATE, it is the prepared statement, or "" for DEALLOCATE ALL.
	//   - If Savepoint is set, it is the savepoint.
	//   - For LISTEN and UNLISTEN, it is the channel, "*" for all channels, or "" if the channel is not
	//     known.
	Name string
	// Executes lists the prepared statements that EXECUTE runs anywhere in the query string. The names are
	// normalized like Name, sorted and unique. The verdict does not include the effects of these statements;
	// see [Verdict.Executing].
	Executes []string
	// Named lists the names that PREPARE, EXECUTE and DEALLOCATE use anywhere in the query string, sorted and
	// unique.
	Named []string
	// Renames has the name of each PREPARE and DEALLOCATE in the query string, in their order. It has "" for DEALLOCATE ALL.
	Renames []string
	// Inner applies to PREPARE and EXECUTE. For PREPARE, it is true if the statement being prepared may run
	// on a standby. For EXECUTE, it is true if the arguments may be evaluated on a standby. The session
	// effects of the statement being prepared are included in the Effects of PREPARE.
	Inner bool
	// InnerQuiet is true if the statement that PREPARE prepares, or the argument list of EXECUTE, is safe to
	// run twice (see Quiet).
	InnerQuiet bool
	// Setting is the lower-case name of the setting that a single SET or RESET changes (EffectSet). Otherwise
	// it is "".
	Setting string
	// Settings lists the lower-case names of the changed settings, in order, if the query string changes more
	// than one. It is set for SET SESSION CHARACTERISTICS, and for several statements that are all a plain
	// SET to a value other than the default. Effects then has EffectSet but not EffectUnknownInSession.
	Settings []string
	// SetsPath is true if a SET, SET LOCAL or RESET names search_path, or the role, which search_path may
	// contain as "$user".
	SetsPath bool
	// SetsTxTimeout is true if a SET, SET LOCAL or RESET names transaction_timeout.
	SetsTxTimeout bool
	// Steps is true if the query string has several statements, some of which change settings or LISTEN
	// channels in a way that the field Settings cannot describe. Call the function [Steps] on each such query
	// string to get the changes.
	Steps bool
	// Custom lists the lower-case names of the custom settings ("a.b") that appear in SET, SET LOCAL or
	// RESET, or in a SET clause of CREATE or ALTER (EffectCustom).
	Custom []string
	// Savepoint is the operation that a single statement performs on the savepoint called Name. If the name
	// has non-ASCII bytes, the server's spelling of it is unknown. Savepoint is then NoSavepoint, although
	// Effects has EffectSavepoint.
	Savepoint Savepoint
	// Rollback is true if the only statement has EffectEnd and rolls the transaction back.
	Rollback bool
	// OpensTx is true if the last statement that begins or ends a transaction is BEGIN, or has AND CHAIN.
	OpensTx bool
	// ValidControl is true if the only statement is a COMMIT or ROLLBACK without a chain, or a savepoint command, that
	// every server parses without an error or a notice.
	ValidControl bool
	// ReadWrite is true if a statement may request a read-write transaction.
	ReadWrite bool
	// ReadWriteDefault is true if a SET may turn default_transaction_read_only off.
	ReadWriteDefault bool
	// Vacates is true if other connections to a database may disturb a statement. [DatabaseUses] has the details.
	Vacates bool
	// WaitsForLSN is true if the only statement is WAIT FOR LSN.
	WaitsForLSN bool
	// Signals is true if the only statement is a lone call of pg_cancel_backend or pg_terminate_backend whose arguments
	// are constants or parameters.
	Signals bool
	// TwoPhase is true if the only statement is PREPARE TRANSACTION.
	TwoPhase bool

	// Setter is true if the only statement is a SET LOCAL that a standby may run, or has the form of a SELECT of
	// set_config. In that case EffectSetConfig is set, and [Assignments] must examine each query string.
	Setter bool
	// Conditions is set if the query may run on a standby provided that the session determines the custom settings
	// that it reads.
	Conditions *Conditions

	// settingsRead lists the custom settings that the code behind the query reads.
	settingsRead []SettingRead
	// confined is true if the query can neither make a read-only transaction read-write nor write in spite of
	// it, unless it calls set_config directly. namesSetConfig is true if the query string mentions
	// set_config. StaysReadOnly uses both.
	confined, namesSetConfig bool

	// The remaining fields are derived from the catalog. A zero value means that nothing is proven.

	// Clean is true if the query is proven to leave no state in the server session beyond what Effects
	// reports. It may still leave the current values of sequences, unless NoNextval is true.
	Clean bool
	// NoNextval is true if the query never calls nextval or setval, so that it leaves no sequence values in
	// the session.
	NoNextval bool
	// NoCurrval is true if the query does not depend on the sequence state of the session. It does not call
	// currval or lastval, and uses no sequence that caches values.
	NoCurrval bool
	// Asks is true if the caller must ask the server afterwards which session state the query has left. That
	// is needed if code that the query calls may change settings beyond the transaction, or create state that
	// DISCARD ALL removes. AskedSettings names the settings to ask for. Changes that cannot be found by
	// asking are reported as EffectMayChangeState instead.
	Asks bool
	// LeavesState is the value that the catalog gives Asks. It stays false if the caller sets Asks on a copy.
	LeavesState bool
	// MayLock is true if code that the query calls may take a session-level advisory lock, or is unknown. A direct call has
	// EffectSessionLock instead.
	MayLock bool
	// OnlySettings is true if the server must be asked for the session's state after the query (Asks), but
	// only for the values of settings.
	OnlySettings bool
	// AskedSettings lists the lower-case names of the settings that the query may change indirectly, and
	// whose values must be read from the server afterwards. It is set only if Asks is true.
	AskedSettings []string
	// AsksLater is true if the list in AskedSettings may be incomplete until the catalog has been reloaded.
	// This package never sets it. The caller does, on a copy of the verdict.
	AsksLater bool
	// AwaitsCatalog is true if AsksLater holds however many loads of the catalog fail. Only the caller sets it.
	AwaitsCatalog bool
	// Precaution is true if Asks and AsksLater are set only because a schema change could have gone unnoticed.
	// Like AsksLater, only the caller sets it.
	Precaution bool
	// PresumedQuiet is true if Quiet is false only because the cached catalog is outdated. Only the caller sets it.
	PresumedQuiet bool
	// Untyped is true if the query is proven to run no PL/pgSQL function that declares a variable whose type
	// depends on search_path (see Traits.TypesByPath).
	Untyped bool
	// NoPlans is true if the query runs no function that caches plans in the session, as PL/pgSQL functions
	// do.
	NoPlans bool
	// OtherPath is true if the query may run a function that has its own search_path. MovesPath is true if
	// the query may change the search path for the rest of the transaction.
	OtherPath, MovesPath bool
	// MovesMeaning is true if code that the query calls may change a setting that affects parsing (see
	// [DecidesMeaning]), for the rest of the transaction or longer.
	MovesMeaning bool
	// SetsIndirectly is true if code that the query calls may change any setting, for the rest of the transaction or longer.
	SetsIndirectly bool
	// ReadsSetting is true if the query calls current_setting, for example through a policy. The planner estimates with the
	// setting's current value, so a plan for one tenant can be far too slow for another.
	ReadsSetting bool
	// Clock is true if the result may depend on the server's clock.
	Clock bool
	// Folds is true if the query may call a function that is declared IMMUTABLE although it reads a table,
	// the clock or the state of its server, or has a constant such as 'now'. A cached plan may contain an outdated value.
	Folds bool
	// Partitions is true if the query may read a partitioned table. A generic plan locks all its partitions.
	Partitions bool
	// Keyed is true if the query is a read by a unique key, whose plan is the same for all values (keyed.go).
	Keyed bool
	// HostData is the data of the server's host that the result may depend on.
	HostData HostData
	// NeedsTx is true if the query may open a cursor through a function, or calls one in balance.read_functions. Its
	// effect inside a transaction is then not proven to be the same as outside.
	NeedsTx bool
	// Reads and Writes are the tables that the query reads and writes, directly or indirectly.
	Reads, Writes Tables
}

// TableBuckets is the number of buckets into which table names are hashed.
const TableBuckets = 1024

// Tables is a set of tables in one database, represented by the hash buckets of their names. Tables that
// share a bucket cannot be told apart, so a set that contains one also contains the other. The zero value
// means that the set is unknown.
type Tables struct {
	Known   bool
	Buckets []uint16 // sorted and unique; each is less than TableBuckets
	// Schema is used only in Verdict.Reads. It is true if DDL can change the query's result, even if the
	// query reads no table. Examples are a new function body, a new enum value, or a new relation that
	// to_regclass finds.
	Schema bool
	// Shared applies to Verdict.Writes if Known is false. It is true if the query may change objects that all
	// databases share, such as roles and role memberships.
	Shared bool
	// Presumed is true if Known is false only because a schema change could have gone unnoticed. The other fields then
	// follow the cached catalog. This package never sets it.
	Presumed bool
}

// Savepoint is an operation on a savepoint.
type Savepoint uint8

// The savepoint operations.
const (
	NoSavepoint Savepoint = iota
	SavepointSet
	SavepointRelease
	SavepointRollback // ROLLBACK TO SAVEPOINT
)

// Effect is a bit set of the effects that a statement has on its session.
type Effect uint32

// The effects of a statement.
const (
	// EffectBegin marks BEGIN and START TRANSACTION.
	EffectBegin Effect = 1 << iota
	// EffectReadOnly accompanies EffectBegin if the transaction is READ ONLY and is not SERIALIZABLE,
	// DEFERRABLE or in an unrecognized mode.
	EffectReadOnly
	// EffectEnd marks COMMIT, ROLLBACK, END, ABORT and PREPARE TRANSACTION, but not ROLLBACK TO.
	EffectEnd
	// EffectChain accompanies EffectEnd if the statement has AND CHAIN.
	EffectChain
	// EffectSavepoint marks SAVEPOINT, RELEASE and ROLLBACK TO.
	EffectSavepoint
	// EffectSet marks a plain SET or RESET of a session setting, which can be replayed verbatim on another
	// server.
	EffectSet
	// EffectSetLocal marks a change that ends with the transaction: SET LOCAL, SET TRANSACTION, SET
	// CONSTRAINTS, and SET or RESET of a setting of the current transaction, such as transaction_isolation.
	EffectSetLocal
	// EffectResetAll marks RESET ALL.
	EffectResetAll
	// EffectDiscardAll marks DISCARD ALL.
	EffectDiscardAll
	// EffectMayChangeState marks a statement that may change settings or other session state in a way that
	// the query string does not reveal. Possible causes are set_config, DO, CALL, LOAD and function calls.
	EffectMayChangeState
	// EffectSurvivesReset marks a statement that may leave state that DISCARD ALL does not remove, as LOAD,
	// dblink and setseed do.
	EffectSurvivesReset
	// EffectTemp marks a statement that creates a temporary object.
	EffectTemp
	// EffectListen marks LISTEN.
	EffectListen
	// EffectPrepare marks the SQL command PREPARE.
	EffectPrepare
	// EffectExecute marks the SQL command EXECUTE.
	EffectExecute
	// EffectDeallocate marks the SQL command DEALLOCATE.
	EffectDeallocate
	// EffectDDL marks a statement that may change functions, views or tables, so that the catalog must be
	// reloaded.
	EffectDDL
	// EffectWithHold marks DECLARE ... WITH HOLD.
	EffectWithHold
	// EffectSessionLock marks a statement that takes a session-level advisory lock.
	EffectSessionLock
	// EffectCopyIn marks COPY ... FROM STDIN.
	EffectCopyIn
	// EffectIsolation accompanies EffectBegin or EffectSetLocal if the isolation level may be other than READ
	// COMMITTED.
	EffectIsolation
	// EffectUnknownInSession means that the session's prepared statements and settings are unknown after the
	// query. Typically the query string has several statements, and the verdict cannot describe how one of
	// them changes that state.
	EffectUnknownInSession
	// EffectCustom marks a statement that defines a custom setting ("a.b"), even if the statement fails.
	// DISCARD ALL empties such a setting but does not remove it.
	EffectCustom
	// EffectSetConfig marks a statement that calls set_config. If EffectMayChangeState is not also set, the
	// Go function [SetConfig] may be able to extract the changed settings from the query string.
	EffectSetConfig
	// EffectCall marks CALL and DO, even inside a command such as EXPLAIN ANALYZE. They may commit
	// transactions internally.
	EffectCall
	// EffectLastValue marks a statement that calls currval or lastval, whose result depends on the server
	// connection.
	EffectLastValue
	// EffectUnpin marks a statement that may remove the state that pins a session to its server connection.
	// Examples are UNLISTEN, CLOSE, advisory unlock functions, DROP, DISCARD TEMP, ROLLBACK TO and the end of
	// a transaction.
	EffectUnpin
	// EffectToDefault accompanies EffectSet for RESET and SET ... TO DEFAULT, which restore the value that
	// the server connection had at login.
	EffectToDefault
	// EffectLockTable marks LOCK TABLE. It takes no snapshot, so later statements see the changes that were
	// committed while it waited.
	EffectLockTable
	// EffectMeaning accompanies EffectSet or EffectSetLocal if the setting can affect how later statements
	// are parsed. For example, TimeZone affects constants and search_path affects names.
	EffectMeaning
)

// Target is the kind of server on which a statement should run.
type Target uint8

// The targets that a comment hint can request. ToAny means that there is no hint.
const (
	ToAny Target = iota
	ToPrimary
	ToStandby
)

var effectNames = []string{
	"begin", "read-only", "end", "chain", "savepoint", "set", "set-local", "reset-all",
	"discard-all", "may-change-state", "survives-reset", "temp", "listen", "prepare", "execute",
	"deallocate", "ddl", "with-hold", "session-lock", "copy-in", "isolation",
	"unknown-in-session", "custom", "set-config", "call", "last-value", "unpin", "to-default", "lock-table",
}

// String returns the names of the effects, separated by spaces.
func (e Effect) String() string {
	var names []string
	for i, n := range effectNames {
		if e&(1<<i) != 0 {
			names = append(names, n)
		}
	}
	return strings.Join(names, " ")
}

// String returns "primary", "standby" or "any".
func (t Target) String() string {
	switch t {
	case ToPrimary:
		return "primary"
	case ToStandby:
		return "standby"
	case ToAny:
	}
	return "any"
}

// String returns "set", "release", "rollback" or "none".
func (s Savepoint) String() string {
	switch s {
	case SavepointSet:
		return "set"
	case SavepointRelease:
		return "release"
	case SavepointRollback:
		return "rollback"
	case NoSavepoint:
	}
	return "none"
}
