package lb

import (
	"slices"
	"strings"
)

// facts are what an object of the database may do, read or leave behind.
type facts uint32

const (
	// factUnproven: nothing proves that it leaves the session as it was.
	factUnproven facts = 1 << iota
	// factPrimary: only the primary can do or answer it.
	factPrimary
	// factSideEffects: it may write, lock or leave something behind, so that it must not run twice.
	factSideEffects
	// factAsks: it may change a setting or make something that lasts beyond the transaction, and
	// the server can tell when it is asked.
	factAsks
	// factBinds: with factAsks, it may be something else than a setting.
	factBinds
	// factAsksAll: so may everything else in the database, as it runs a text that is not known.
	factAsksAll
	// factComputes: it may change what the server cannot be asked for.
	factComputes
	// factLeaves: it may leave something that no reset reaches.
	factLeaves
	// factDraws: it calls nextval or setval.
	factDraws
	// factDrawsAny: it is not known of which sequence.
	factDrawsAny
	// factCaches: it takes numbers of a sequence that caches some in the session.
	factCaches
	// factRecalls: it calls currval or lastval.
	factRecalls
	// factClock: it reads the clock.
	factClock
	// factSetting: it reads a setting or who the user is.
	factSetting
	// factReadsAny and factWritesAny: it is not known which tables.
	factReadsAny
	factWritesAny
	// factUnknown: nothing is known of it, so that it may have any of the others.
	factUnknown
	// factDefines: it may create or change an object.
	factDefines
	// factTypes: it has variables of types without a schema, of which there are several.
	factTypes
	// factPath: it runs with a search_path of its own; factMovesPath: it gives one to its transaction.
	factPath
	factMovesPath
	// factMovesMeaning: it may change a setting that DecidesMeaning, at least for its transaction.
	factMovesMeaning
	// factPlans: it keeps the plans of its statements in the session.
	factPlans
	// factShared: it may change what all databases share (Tables.Shared).
	factShared
	// factEscapes: it may leave a read-only transaction, or write in spite of it (read_only.go).
	factEscapes
)

// factsOfSession are those that concern the session beyond the transaction. The operator may say
// of a function that it has none.
const factsOfSession = factUnproven | factAsks | factBinds | factAsksAll | factComputes | factLeaves

// factsNotOfRead are those that a function does not have if the operator says that it is a read.
const factsNotOfRead = factsOfSession | factPrimary | factSideEffects | factEscapes

// factsUnknown are those of something of which nothing is known but that it runs.
const factsUnknown = factUnproven | factPrimary | factSideEffects | factReadsAny | factWritesAny | factUnknown | factEscapes

// factsAnything are those of what may run any function or text.
const factsAnything = factsUnknown | factComputes | factLeaves | factDefines

// factsAnyTable are those of what uses a table, type or operator whose name is not known.
const factsAnyTable = factsUnknown | factAsks | factBinds | factAsksAll

// uses are what a source in SQL or PL/pgSQL, or a stored expression, does by itself and the
// names or OIDs of what it calls, reads and writes.
type uses struct {
	facts    facts
	settings []string // the names of those that it changes

	// By name, from a text.
	calls      []string // functions, with an argument list
	perhaps    []string // functions if they are users'
	attributes []string // t.f may call f(t)
	triggers   []string // functions that are called as such
	procedures []string
	names      []string // all, each of which may be a relation's
	typeNames  []string // each of which may be a type's
	tables     []string // where a relation must stand
	inserts    []string
	updates    []string
	deletes    []string
	truncates  []string
	operators  []string // runs of their characters

	// By OID, from a stored tree.
	functions, operatorOIDs, types, relations, sequences []uint32
	// modifies: what the tree names as a relation may be written to.
	modifies bool
}

// compact drops what is there twice.
func (u *uses) compact() {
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
		&u.settings, &u.calls, &u.perhaps, &u.attributes, &u.triggers, &u.procedures, &u.names, &u.typeNames, &u.tables,
		&u.inserts, &u.updates, &u.deletes, &u.truncates, &u.operators,
	}
}

func (u *uses) oids() []*[]uint32 {
	return []*[]uint32{&u.functions, &u.operatorOIDs, &u.types, &u.relations, &u.sequences}
}

// union adds what another text uses.
func (u *uses) union(o *uses) {
	u.facts |= o.facts
	u.modifies = u.modifies || o.modifies
	from := o.lists()
	for i, l := range u.lists() {
		*l = append(*l, *from[i]...)
	}
	more := o.oids()
	for i, l := range u.oids() {
		*l = append(*l, *more[i]...)
	}
}

// asks notes that a setting is changed in a way that the server can be asked for.
func (u *uses) asks(names ...string) {
	u.facts |= factAsks | factUnproven
	u.moves(names...)
	for _, name := range names {
		switch name {
		case "seed":
			u.facts |= factComputes | factLeaves
		case "transaction_isolation", "transaction_read_only", "transaction_deferrable": // they end with the transaction
		default:
			u.settings = append(u.settings, name)
		}
	}
}

// moves notes that a setting is changed at least for the transaction.
func (u *uses) moves(names ...string) {
	for _, name := range names {
		if name == "search_path" || name == "role" || name == "session_authorization" { // "$user"
			u.facts |= factMovesPath
		}
		if decidesReadOnly(name) {
			u.facts |= factEscapes
		}
		if DecidesMeaning(name) {
			u.facts |= factMovesMeaning
		}
	}
}

// computes notes that a setting is changed whose name is not known.
func (u *uses) computes() { u.facts |= factComputes | factLeaves | factUnproven | factEscapes }

// settingsOf names what a statement that sets something changes beyond its transaction, and returns the
// statement's effects; ok is false for what is not known.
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
