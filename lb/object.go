package lb

// These are the ways in which a routine can be invoked.
const (
	routineFunction  = "function"
	routineProcedure = "procedure"
	routineTrigger   = "trigger"
)

// object is a system catalog row, reduced to the data that is needed to classify statements. Its kind
// determines which fields are used. It is immutable, so several catalogs can share it.
type object struct {
	kind   objectKind
	oid    uint32 // PostgreSQL's OID, unique within the kind
	of     uint32 // OID of the relation that the object belongs to, if it belongs to one
	schema uint32
	name   string
	uses   *uses // nil for the kinds that have no code, above all relations, because it is most of an object's size

	// The following fields describe functions.
	routine   string // routineFunction, routineProcedure or routineTrigger; "" if SQL cannot call the function
	builtin   bool
	volatile  bool
	immutable bool
	// hasArguments is true if the function can take a single argument. PostgreSQL then accepts t.f as a call of f(t).
	hasArguments  bool
	analyzed      bool     // the function's definition was analyzed, and the result is in uses
	declaredTypes []string // unqualified type names in the function's variable declarations and casts
	opaque        bool     // the function's definition cannot be analyzed
	compiled      bool     // the language is C or internal
	// needsType is true for a function or operator that overloads a built-in one and satisfies rules 1 to 3 in
	// overloads.go.
	needsType  bool
	schemaName string
	extension  string   // name of the extension that owns the function; see withExtensions
	results    []uint32 // types of which the function may return values

	// The following fields describe relations.
	why          string // reason why only the primary can read the relation, or ""
	indexes      string // see keyedTable
	rowSecurity  bool   // row-level security is enabled
	materialized bool   // the relation is a materialized view, so reading it does not run its query
	partitioned  bool   // the relation is a partitioned table
	report       bool   // the relation is in a reportSchema
	rowType      uint32
	arrayType    uint32 // also set for objectType
	composite    bool   // the relation is only a composite type
	zonedColumns string // names of the columns of one of zonedTypes, each followed by the byte 1

	// when is the set of commands on the relation that evaluate this default, check, index, policy, trigger
	// or rule.
	when commands
	// view is true for the rule that holds the query of a view.
	view bool
	// policy is true for a row-level security policy.
	policy           bool
	transitionTables []string // for a trigger, the names of its transition tables

	// to is the OID of a related object. Depending on the kind, that is:
	//
	//   - the table that a foreign key references,
	//   - the parent of an inheriting table,
	//   - the type of a column,
	//   - the domain of a check constraint,
	//   - the extension that owns a function, or
	//   - the table that owns an identity sequence.
	to           uint32
	onUpdate     byte // for a foreign key, confupdtype from pg_constraint
	onDelete     byte
	caches       bool     // for a sequence, true if CACHE is greater than 1
	operandTypes []uint32 // the argument types of a function or operator; the two types of a cast or support function
}

// guarded reports whether o is a function that counts only if a statement uses its types (overloads.go).
func (o *object) guarded() bool {
	return o.needsType && o.extension != "" && o.routine == routineFunction
}

// objectKind identifies what an object describes.
type objectKind byte

const (
	objectFunction objectKind = 'p'
	objectRelation objectKind = 'r'
	// objectPart is a default, check, index, policy, trigger or rule, which is evaluated by commands on its
	// relation.
	objectPart        objectKind = 'x'
	objectType        objectKind = 't'
	objectOperator    objectKind = 'o'
	objectCast        objectKind = 'c'
	objectInheritance objectKind = 'h'
	objectForeignKey  objectKind = 'f'
	objectSequence    objectKind = 's'
	objectColumn      objectKind = 'a' // a column whose type is user-defined
	objectMember      objectKind = 'e' // the membership of a function in an extension
	objectSupport     objectKind = 'm' // a support function of an operator class
	objectDomainCheck objectKind = 'k'
	objectKey         objectKind = 'l' // the expressions in a partition key
	objectExtension   objectKind = 'y'
)

// These are reasons why only the primary can read a relation.
const (
	aSequence     = "a sequence"
	aForeignTable = "a foreign table"
)

// commands is a bit set of the operations on a relation.
type commands byte

const (
	onRead commands = 1 << iota
	onInsert
	onUpdate
	onDelete
	onTruncate

	onWrite = onInsert | onUpdate | onDelete | onTruncate
)
