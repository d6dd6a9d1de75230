package lb

// These are the ways in which a routine can be invoked.
const (
	routineFunction  = "function"
	routineProcedure = "procedure"
	routineTrigger   = "trigger"
)

// object is a system catalog row, reduced to the data that the graph needs. Its kind determines which fields
// are used. It is immutable, so several catalogs can share it.
type object struct {
	kind   objectKind
	oid    uint32 // PostgreSQL's OID, unique within the kind
	of     uint32 // OID of the relation that the object belongs to, if it belongs to one
	schema uint32
	name   string
	uses   uses

	// The following fields describe functions.
	routine       string // routineFunction, routineProcedure or routineTrigger; "" if SQL cannot call the function
	builtin       bool
	volatile      bool
	immutable     bool
	hasArguments  bool     // the function takes arguments, so t.f may be a call of f(t)
	analyzed      bool     // the function's definition was analyzed, and the result is in uses
	declaredTypes []string // unqualified type names in the function's variable declarations and casts
	opaque        bool     // the function's definition cannot be analyzed

	// The following fields describe relations.
	why          string // reason why only the primary can read the relation, or ""
	rowSecurity  bool   // row-level security is enabled
	materialized bool   // the relation is a materialized view, so reading it does not run its query
	partitioned  bool   // the relation is a partitioned table
	rowType      uint32
	arrayType    uint32 // also set for objectType
	composite    bool   // the relation is only a composite type

	when             commands // for objectPart, the commands that evaluate it
	view             bool     // for objectPart, true if it is the query of a view
	policy           bool     // for objectPart, true if it is a row-level security policy
	transitionTables []string // for a trigger, the names of its transition tables

	// to is the OID of a related object: the table that a foreign key references, the parent in an
	// inheritance, the type of a column, the domain of a check, the extension of a member, or the table that
	// owns an identity sequence.
	to           uint32
	onUpdate     byte // for a foreign key, confupdtype from pg_constraint
	onDelete     byte
	caches       bool     // for a sequence, true if CACHE is greater than 1
	operandTypes []uint32 // for a cast or an operator class support function, the two types involved
}

// objectKind identifies what an object describes.
type objectKind byte

const (
	objectFunction objectKind = 'p'
	objectRelation objectKind = 'r'
	// a default, check, index, policy, trigger or rule, which commands on its relation evaluate
	objectPart        objectKind = 'x'
	objectType        objectKind = 't'
	objectOperator    objectKind = 'o'
	objectCast        objectKind = 'c'
	objectInheritance objectKind = 'h'
	objectForeignKey  objectKind = 'f'
	objectSequence    objectKind = 's'
	objectColumn      objectKind = 'a' // a column of a user-defined type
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
