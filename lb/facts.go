package lb

import (
	"slices"
	"strings"
)

// facts is a bit set that describes what a statement or database object may do, read or leave in the session.
type facts uint64

const (
	// factUnproven means that the code is not proven to leave the session unchanged.
	factUnproven facts = 1 << iota
	// factPrimary means that the code must run on the primary.
	factPrimary
	// factSideEffects means that the code may write, take locks or leave state behind, so it must not be run
	// twice.
	factSideEffects
	// factAsks means that the code may change a setting or create session state that outlasts the
	// transaction, and that the server can be queried for this state afterwards.
	factAsks
	// factPins accompanies factAsks if the session state that the code leaves may be something other than a
	// setting, such as a temporary table or an advisory lock.
	factPins
	// factAsksAll means that the code runs SQL that is not fully known, so it may change any setting that
	// some object in the database changes.
	factAsksAll
	// factUnqueryable means that the code may change session state that the server cannot be queried for.
	factUnqueryable
	// factSurvivesReset means that the code may leave session state that DISCARD ALL does not remove.
	factSurvivesReset
	// factNextval means that the code calls nextval or setval.
	factNextval
	// factAnySequence accompanies factNextval if the sequence is not known.
	factAnySequence
	// factCachedSequence means that the code uses a sequence that caches values in the session.
	factCachedSequence
	// factCurrval means that the code calls currval or lastval.
	factCurrval
	// factClock means that the code reads the clock.
	factClock
	// factSetting means that the code reads a setting or the current user.
	factSetting
	// factReadsAny and factWritesAny mean that the code may read or write any table.
	factReadsAny
	factWritesAny
	// factUnknown means that the code could not be analyzed, so it may have any other fact.
	factUnknown
	// factDDL means that the code may create or alter a database object.
	factDDL
	// factPathDependentTypes means that the code declares a variable with an unqualified type name that
	// exists in several schemas.
	factPathDependentTypes
	// factOwnPath means that a function has its own SET search_path clause. factMovesPath means that the code
	// may change the search path for the rest of the transaction.
	factOwnPath
	factMovesPath
	// factMovesMeaning means that the code may change a setting that affects parsing (see DecidesMeaning), at
	// least until the end of the transaction.
	factMovesMeaning
	// factPlans means that a function caches the plans of its statements in the session.
	factPlans
	// factShared means that the code may change objects that all databases share (see Tables.Shared).
	factShared
	// factEscapesReadOnly means that the code may make a read-only transaction read-write, or may write in
	// spite of it (read_only.go).
	factEscapesReadOnly
	// factFolds means that a cached plan may keep a value that changes. See Verdict.Folds.
	factFolds
	// factNeedsTx means that the code may leave something in its transaction although it counts as a read: it opens
	// a cursor, or only read_functions says that it changes nothing.
	factNeedsTx
	// factCustomSetting means that the code reads a custom setting whose name is known. It has the effect of factPrimary,
	// unless the session determines the value (custom_settings.go).
	factCustomSetting
	// factSets means that the code may change a setting, at least until the end of the transaction.
	factSets
	// factVisibleWrite means that the code has a command or call that writes or locks. Unlike factSideEffects, it is never
	// assumed for unknown code. It affects only Verdict.Reason.
	factVisibleWrite
	// factCurrentSetting means that the code calls current_setting, with any name.
	factCurrentSetting
	// factLocks means that the code may take a session-level advisory lock.
	factLocks
	// factPartitions means that the code reads a partitioned table.
	factPartitions
	// factSessionZone, factAnyZone and factDictionary mean that the code may use this HostData.
	factSessionZone
	factAnyZone
	factDictionary
	// factZonedRows means that the code reads a table with a column of one of zonedTypes. factZonedColumn means that it may
	// use such a column.
	factZonedRows
	factZonedColumn
)

// factsOfRelativeTime are the facts of a string constant such as 'now', which the parser turns into a fixed time.
const factsOfRelativeTime = factClock | factFolds

// factsOfSession are the facts about session state that outlasts the transaction. They are ignored for
// functions listed in balance.session_functions.
const factsOfSession = factUnproven | factAsks | factPins | factAsksAll | factUnqueryable | factSurvivesReset | factLocks

// factsNotOfRead are the facts that are ignored for functions listed in read_functions.
const factsNotOfRead = factsOfSession | factPrimary | factCustomSetting | factSideEffects | factEscapesReadOnly

// factsUnknown are the facts assumed for code that could not be analyzed.
const factsUnknown = factUnproven | factPrimary | factSideEffects | factReadsAny | factWritesAny | factUnknown | factEscapesReadOnly

// factsAnything are the facts assumed for code that may call any function or run any SQL.
const factsAnything = factsUnknown | factUnqueryable | factSurvivesReset | factDDL | factLocks

// factsAnyTable are the facts assumed for code that uses a table, type or operator whose name is not known.
const factsAnyTable = factsUnknown | factAsks | factPins | factAsksAll

// uses is the result of analyzing a statement, a routine's source code or a stored expression tree. It holds
// the facts of the code itself, and the names or OIDs of the objects that the code calls, reads and writes.
type uses struct {
	facts        facts
	settings     []string // names of the settings that the code changes
	settingsRead []SettingRead

	// The following fields hold names found in SQL or PL/pgSQL code.
	calls []string // functions that are called with an argument list
	// possibleCalls lists names before a parenthesis that do not look like calls. They count as calls only if
	// such a user-defined function exists.
	possibleCalls []string
	attributes    []string // names after a dot, since t.f may call f(t)
	triggers      []string // trigger functions
	procedures    []string
	names         []string // all identifiers, since any of them may name a relation
	typeNames     []string // identifiers that may name a type
	tables        []string // identifiers in positions that require a relation
	inserts       []string
	updates       []string
	deletes       []string
	truncates     []string
	operators     []string // sequences of adjacent operator characters
	// qualified lists the calls (as schema.name) and operators that name a schema other than pg_catalog.
	qualified      []string
	namesArguments bool // a call may use named notation
	truncated      bool // a non-ASCII name was longer than 63 bytes, which it need not be in the database's encoding
	derivesTables  bool // a FROM list has a subquery, function or common table expression

	// The following fields hold OIDs found in a stored expression tree.
	functions, operatorOIDs, types, relations, sequences []uint32
	// modifies is true if the stored tree may write to the relations that it refers to.
	modifies bool
}

// compact sorts all lists in u and removes duplicates.
func (u *uses) compact() {
	u.settingsRead = compactReads(u.settingsRead)
	for _, l := range u.lists() {
		slices.Sort(*l)
		*l = slices.Compact(*l)
	}
	for _, l := range u.oids() {
		slices.Sort(*l)
		*l = slices.Compact(*l)
	}
}

func (u *uses) lists() []*[]string {
	return []*[]string{
		&u.settings, &u.calls, &u.possibleCalls, &u.attributes, &u.triggers, &u.procedures, &u.names, &u.typeNames, &u.tables,
		&u.inserts, &u.updates, &u.deletes, &u.truncates, &u.operators, &u.qualified,
	}
}

func (u *uses) oids() []*[]uint32 {
	return []*[]uint32{&u.functions, &u.operatorOIDs, &u.types, &u.relations, &u.sequences}
}

// union adds the contents of o to u.
func (u *uses) union(o *uses) {
	u.facts |= o.facts
	u.settingsRead = append(u.settingsRead, o.settingsRead...)
	u.modifies = u.modifies || o.modifies
	u.namesArguments = u.namesArguments || o.namesArguments
	u.truncated = u.truncated || o.truncated
	u.derivesTables = u.derivesTables || o.derivesTables
	from := o.lists()
	for i, l := range u.lists() {
		*l = append(*l, *from[i]...)
	}
	more := o.oids()
	for i, l := range u.oids() {
		*l = append(*l, *more[i]...)
	}
}

// addSessionSettings records that the named settings are changed for the session, so that the server can be
// queried for their values.
func (u *uses) addSessionSettings(names ...string) {
	u.facts |= factAsks | factUnproven
	u.addLocalSettings(names...)
	for _, name := range names {
		switch name {
		case "seed":
			u.facts |= factUnqueryable | factSurvivesReset
		case "transaction_isolation", "transaction_read_only", "transaction_deferrable":
			// These settings end with the transaction, so there is nothing to query afterwards.
		default:
			u.settings = append(u.settings, name)
		}
	}
}

// addLocalSettings records that the named settings are changed at least until the end of the transaction.
func (u *uses) addLocalSettings(names ...string) {
	for _, name := range names {
		// Changing the role also changes the search path, because the role determines "$user" in it.
		if name == "search_path" || name == "role" || name == "session_authorization" {
			u.facts |= factMovesPath
		}
		if decidesReadOnly(name) {
			u.facts |= factEscapesReadOnly
		}
		if DecidesMeaning(name) {
			u.facts |= factMovesMeaning
		}
	}
}

// addUnknownSetting records a change of a setting whose name is not known.
func (u *uses) addUnknownSetting() {
	u.facts |= factUnqueryable | factSurvivesReset | factUnproven | factEscapesReadOnly
}

// settingsOf returns the settings that a SET or RESET statement changes beyond its transaction, and the
// effects of the statement. ok is false if the changes cannot be determined.
func settingsOf(st statement) (names []string, effects Effect, ok bool) {
	p := classification{c: &Classifier{}}
	if st.at(0).is("reset") {
		if st.at(1).is("all") {
			return nil, 0, false
		}
		p.reset(st)
	} else {
		p.set(st)
	}
	if p.effects&EffectSetLocal != 0 {
		return nil, p.effects, true
	}
	for _, name := range p.settings {
		if strings.Contains(name, placeholder) || !ascii(name) {
			return nil, 0, false
		}
	}
	return p.settings, p.effects, p.effects&EffectMayChangeState == 0
}
