package lb

// What a function is called as.
const (
	routineFunction  = "function"
	routineProcedure = "procedure"
	routineTrigger   = "trigger"
)

// object is a row of the system catalogs as far as the closure needs it. Which fields count
// depends on its kind. It is immutable: several catalogs can share it.
type object struct {
	kind   objectKind
	oid    uint32 // PostgreSQL's, unique within the kind
	of     uint32 // of a part: the relation or type that it belongs to
	schema uint32
	name   string
	uses   uses

	// Of a function.
	routine   string // one of those above; "" may not be called by a statement
	builtin   bool
	volatile  bool
	immutable bool
	argument  bool     // it takes one, so that t.f may call it
	source    bool     // uses has what its source says
	declared  []string // names of types without a schema, of variables
	opaque    bool     // what it does cannot be read

	// Of a relation.
	why       string // why only the primary can read it, or ""; of a part the same
	secured   bool   // its policies hold
	stored    bool   // a materialized view: reading it does not run its query
	divided   bool   // it has partitions
	rowType   uint32
	arrayType uint32 // of a type too
	composite bool   // it is a type only

	when      commands // of a part: when it is evaluated
	view      bool     // of a part: it is the query of a view
	policy    bool     // of a part: it holds only while the relation is secured
	transient []string // of a trigger: the names of its transition tables

	to       uint32 // of a foreign key: the parent; of inheritance: too; of a column: its type; of a sequence: the table of its identity column
	onUpdate byte   // of a foreign key, as in pg_constraint
	onDelete byte
	caches   bool     // of a sequence
	about    []uint32 // of a cast or an operator class: the types
}

// objectKind is the catalog that an object is from.
type objectKind byte

const (
	objectFunction    objectKind = 'p'
	objectRelation    objectKind = 'r'
	objectPart        objectKind = 'x' // default, check, index, policy, trigger, rule: it is evaluated with its relation
	objectType        objectKind = 't'
	objectOperator    objectKind = 'o'
	objectCast        objectKind = 'c'
	objectInheritance objectKind = 'h'
	objectForeignKey  objectKind = 'f'
	objectSequence    objectKind = 's'
	objectColumn      objectKind = 'a' // of a type of users
	objectMember      objectKind = 'e' // the extension of a function
	objectSupport     objectKind = 'm' // a support function of an operator class
	objectDomainCheck objectKind = 'k'
	objectKey         objectKind = 'l' // the expressions that a table is partitioned by
	objectExtension   objectKind = 'y'
)

// Why only the primary can read a relation.
const (
	aSequence     = "a sequence"
	aForeignTable = "a foreign table"
)

// commands are what is done to a relation.
type commands byte

const (
	onRead commands = 1 << iota
	onInsert
	onUpdate
	onDelete
	onTruncate

	onWrite = onInsert | onUpdate | onDelete | onTruncate
)
