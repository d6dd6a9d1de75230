// Package routing defines the reasons why a read ran where it did and why it was or was not prepared, and the report
// that pgproxy routing shows. A reason only explains a decision. No routing decision depends on one.
package routing

// Reason explains one aspect of how a read ran. Each read has one reason for its route and one for its preparation.
type Reason uint8

// The reasons. The table in this file describes them.
const (
	None Reason = iota // the statement is not counted as a read

	Standby
	Weight
	Series
	Configured
	NoStandby
	RecentWrite
	Transaction
	TransactionMode
	AfterWrite
	SessionState
	Lock
	Function
	ServerSpecific
	Catalog
	Clock
	Batch
	StandbyError
	SetConfig
	RepeatableRead
	HostDiffers

	ByClient
	ByProxy
	SimpleQuery
	BeforeWrite
	SimpleBeforeWrite
	InTransaction
	Ineligible
	PrepareOff
	SchemaUnknown
	Infrequent
	Comment
	PlanTrial
	SlowPlan

	NumReasons
)

const inTransaction = "the statement is in a transaction that may write"

var reasons = [NumReasons]struct{ name, meaning, advice string }{
	Standby: {"standby", "the statement only reads, and the standby has replayed the WAL that the session must see", ""},
	Weight: {
		"weight", "the primary takes its share of the reads by weight",
		"to move these reads, lower the primary's weight or set balance.redirects",
	},
	Series: {
		"series", "the session sends a series of quick reads, which the primary answers sooner than a standby could be checked",
		"no change is needed, because the reads return to the standbys when the primary is busy; to keep them there, give the primary weight 0",
	},
	Configured: {
		"configured", "the configuration or a comment hint requests the primary",
		"check the hints, the standbys' weights, and mode, consistency, redirects and primary_patterns in balance",
	},
	NoStandby: {
		"no_standby", "no standby is available for this session's reads",
		"start or attach a standby, or reduce its lag; pgproxy status shows the state of each",
	},
	RecentWrite: {
		"recent_write", "no standby has yet replayed the WAL that the session must see",
		"this is normal for a table that is written continuously; otherwise reduce the replication lag, or relax balance.consistency if reads may miss recent writes",
	},
	Transaction: {"transaction", inTransaction, "set balance.transactions: until_write, or use BEGIN READ ONLY"},
	TransactionMode: {
		"transaction_mode", inTransaction,
		"use BEGIN READ ONLY below SERIALIZABLE, or until_write with a plain BEGIN at READ COMMITTED; with either, send BEGIN alone and run no SET or SHOW before the reads",
	},
	AfterWrite: {
		"after_write", "an earlier statement of the transaction or pipeline may have written or locked data",
		"commit first, if the read need not be part of the transaction",
	},
	SessionState: {
		"session_state", "the session has state on the primary that the statement may need, such as a temporary table",
		"remove temporary tables with ON COMMIT DROP or DISCARD TEMP, release advisory locks and reset default_transaction_* after use, or run DISCARD ALL",
	},
	Lock: {"lock", "the statement locks rows or uses an advisory lock", "no change helps, because only the primary can hold the lock"},
	Function: {
		"function", "the statement calls a function that may write or change the session",
		"if the function only reads, declare it STABLE or list it in balance.read_functions",
	},
	ServerSpecific: {
		"server_specific", "the result depends on the server, as with system catalogs, settings and unlogged tables",
		"set a custom setting before the read, or read it as nullif(current_setting(name, true), ''); if any server's result will do, add the comment /* pgproxy: standby */; for an unlogged table, only SET LOGGED helps",
	},
	Catalog: {
		"not_analyzed", "pgproxy was loading the catalog, or could not analyze the statement",
		"avoid frequent DDL, look for catalog errors in the pgproxy log, and check client_encoding and standard_conforming_strings",
	},
	Clock: {
		"clock", "the statement uses the current time or is an EXECUTE, and its transaction may write or the standby's clock differs",
		"pass the time as a parameter, let the driver prepare statements instead of using EXECUTE, and synchronize the servers' clocks",
	},
	Batch: {
		"batch", "the read uses a cursor or row limit, exceeds 64 kB, or was sent with a statement that needs the primary",
		"send the read alone, and fetch its whole result at once",
	},
	StandbyError: {
		"standby_error", "the statement or its transaction recently could not finish on a standby",
		"remove the cause of the error in the standby's server log; the reads then return to the standbys within ten minutes",
	},
	SetConfig: {
		"set_config", "the transaction has changed a setting in a way that keeps it on the primary",
		"at READ COMMITTED, send set_config(name, value, true) alone, with constants or parameters that are not NULL; for a built-in setting, use SET LOCAL instead",
	},
	RepeatableRead: {
		"repeatable_read", "a REPEATABLE READ transaction starts on the primary, because it could not move there later",
		"if the application retries after error 40001, set balance.repeatable_read: balanced, or add the comment /* pgproxy: standby */ to BEGIN",
	},
	HostDiffers: {
		"host_differs", "the statement may use a time zone or a text search file that differs on the standby's host",
		"give the hosts the same time zone packages and text search files; pgproxy status names the difference",
	},

	ByClient: {"client", "the client prepared the statement", ""},
	ByProxy:  {"pgproxy", "pgproxy prepared the statement", ""},
	SimpleQuery: {
		"simple_query", "the client sent a simple query, which has no separate parameters",
		"set constants: true in a rule of pool.prepare",
	},
	BeforeWrite: {
		"before_write", "the statement is in a transaction that has only read so far",
		"set balance.transactions: until_write, so that pool.prepare can apply",
	},
	SimpleBeforeWrite: {
		"simple_before_write", "the client sent a simple query in a transaction that has only read so far",
		"set both balance.transactions: until_write and constants: true in a rule of pool.prepare",
	},
	InTransaction: {
		"in_transaction", "pool.prepare does not apply to a transaction that has begun on a server",
		"let the driver prepare the statement, or use until_write with a plain BEGIN and read before the first write, lock or change of a built-in setting; a transaction that sets a tenant must run on a standby",
	},
	Ineligible: {
		"ineligible", "the statement, its batch or the session's state does not meet the conditions of pool.prepare",
		"let the driver prepare the statement; pool.prepare leaves out reads that call current_setting, because all tenants would get one plan, and reads of partitioned tables, because that plan would lock all partitions",
	},
	PrepareOff: {"off", "pool.prepare does not apply to the session", "add a rule to pool.prepare"},
	SchemaUnknown: {
		"schema_unknown", "pgproxy could not prove that a prepared statement would stay valid",
		"if this lasts, follow the hint of pgproxy status",
	},
	Infrequent: {
		"infrequent", "the statement has not repeated often enough, or matches except in pool.prepare",
		"pass values as parameters, so that the query string repeats, or narrow except; a statement that runs less than five times in ten seconds stays unprepared",
	},
	Comment: {
		"comment", "the statement repeats, but its comment changes, as one with a trace ID does",
		"keep only constant tags in comments and omit those such as traceparent, or accept that these reads are not prepared",
	},
	PlanTrial: {
		"plan_trial", "a prepared read was slow, so pgproxy compared the statement with and without preparation",
		"no change is needed, because the comparison ends by itself",
	},
	SlowPlan: {
		"slow_plan", "the statement was much slower when prepared, usually because of a generic plan",
		"no change is needed; to avoid the slow reads of each new comparison, list the statement in except in pool.prepare",
	},
}

// String returns the name of the reason in commands and metrics.
func (r Reason) String() string { return reasons[r].name }

// Meaning returns the reason as a clause.
func (r Reason) Meaning() string { return reasons[r].meaning }

// Advice returns what an operator can change. It returns "" for reads that ran on a standby or were prepared.
func (r Reason) Advice() string { return reasons[r].advice }

// OfRoute reports whether the reason explains a read's route, and not its preparation.
func (r Reason) OfRoute() bool { return r < ByClient }

// Avoidable reports whether the reason keeps reads on the primary that the operator has not sent there, and that a
// change could move without weakening a guarantee.
func (r Reason) Avoidable() bool {
	switch r {
	case Transaction, TransactionMode, SessionState, Function, Catalog, Clock, Batch, StandbyError:
		return true
	default:
		return false
	}
}

// All yields every reason except None.
func All(yield func(Reason) bool) {
	for r := None + 1; r < NumReasons; r++ {
		if !yield(r) {
			return
		}
	}
}

// named returns the reason with the given name. It returns None for a reason of a later release.
func named(name string) Reason {
	for r := range All {
		if r.String() == name {
			return r
		}
	}
	return None
}
