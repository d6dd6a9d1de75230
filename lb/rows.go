package lb

import (
	"slices"
	"strings"
)

// parse converts a catalog row into objects. rowsQueries documents the fields of each kind of row.
func parse(kind byte, row *Row) []*object {
	o := &object{oid: row.OID, of: row.Of, name: row.Name}
	if kind != 'r' && kind != 's' {
		o.uses = new(uses)
	}
	ref := func(i int) uint32 {
		if i < len(row.Refs) {
			return row.Refs[i]
		}
		return 0
	}
	text := func(i int) string {
		if i < len(row.Texts) {
			return row.Texts[i]
		}
		return ""
	}
	trees := func(texts ...string) {
		for _, t := range texts {
			u := readTree(t)
			o.uses.union(&u)
		}
	}
	switch kind {
	case 'p':
		o.parseFunction(row, text)
	case 'r':
		o.kind, o.schema, o.rowType, o.arrayType = objectRelation, row.Of, ref(0), ref(1)
		o.materialized, o.partitioned = text(0) == "m", text(0) == "p"
		o.rowSecurity, o.composite = text(2) == "true", text(0) == "c"
		o.report, o.indexes, o.zonedColumns = reportSchema(text(3)), text(4), text(5)
		switch {
		case text(0) == "S":
			o.why = aSequence
		case text(0) == "f":
			o.why = aForeignTable
		case text(1) == "u":
			o.why = "an unlogged table"
		}
	case 't':
		o.kind, o.schema, o.arrayType = objectType, row.Of, ref(0)
		o.uses.types, o.uses.facts = []uint32{ref(1), ref(2)}, typeFacts(ref(1), ref(2))
		for _, f := range row.Refs[3:] {
			o.uses.function(f)
		}
		trees(text(1))
	case 'o':
		o.kind, o.uses.functions = objectOperator, []uint32{ref(0)}
		o.operandTypes, o.needsType = []uint32{ref(1), ref(2)}, text(0) == "true"
	case 'c':
		o.kind, o.operandTypes = objectCast, []uint32{ref(1), ref(2)}
		o.uses.function(ref(0))
	case 'd':
		o.kind, o.when = objectPart, onInsert
		if text(0) != "" { // A generated column is computed on writes. A virtual one is also computed on reads.
			o.when |= onUpdate
		}
		if text(0) == "v" {
			o.when |= onRead
		}
		trees(text(1))
	case 'k':
		o.parseConstraint(row, text, ref)
		trees(text(3))
	case 'i':
		o.kind, o.when = objectPart, onInsert|onUpdate
		trees(row.Texts...)
	case 'l':
		o.kind = objectKey
		trees(row.Texts...)
	case 'w':
		o.kind = objectPart
		o.when = map[string]commands{"1": onRead, "2": onUpdate, "3": onInsert, "4": onDelete}[text(0)]
		o.view = text(0) == "1"
		trees(text(1), text(2))
	case 'y':
		o.kind, o.policy = objectPart, true
		o.when = map[string]commands{"r": onRead, "a": onInsert, "w": onUpdate, "d": onDelete, "*": onRead | onWrite}[text(0)]
		trees(text(1), text(2))
	case 'g':
		o.parseTrigger(text)
		o.uses.function(ref(0))
		trees(text(2))
	case 's':
		o.kind, o.to, o.caches = objectSequence, ref(0), text(0) != "1"
	case 'm':
		o.kind, o.operandTypes = objectSupport, []uint32{ref(1), ref(2)}
		o.uses.function(ref(0))
	case 'x':
		o.kind = objectExtension
	}
	return []*object{o}
}

// aggregateFunctions is the number of support functions in a row of pg_aggregate.
const aggregateFunctions = 8

func (o *object) parseFunction(row *Row, text func(int) string) {
	kind, volatility, language, result := text(0), text(1), text(2), text(3)
	o.kind, o.schema = objectFunction, row.Of
	o.builtin = row.OID < firstUserOID
	o.volatile, o.immutable = volatility == "v", volatility == "i"
	o.hasArguments = text(4) != ""
	if row.Refs[0] >= firstUserOID {
		// Ignore the name of a user-defined result type, because it may equal that of a built-in type such as
		// trigger.
		result = ""
	}
	switch {
	case kind == "p":
		o.routine = routineProcedure
	case result == "trigger":
		o.routine = routineTrigger
	case text(5) != "", result == "internal", result == "event_trigger", strings.HasSuffix(result, "_handler"):
	default:
		o.routine = routineFunction
	}
	if o.builtin {
		return
	}
	o.compiled, o.needsType = language == "c" || language == "internal", text(10) == "true"
	o.schemaName = text(11)
	types := row.Refs
	switch source, tree := text(7), text(8); {
	case kind == "a":
		o.analyzed = true
		types = row.Refs[:len(row.Refs)-aggregateFunctions]
		for _, f := range row.Refs[len(types):] {
			o.uses.function(f)
		}
	case language == "internal":
		// A user-defined function in language internal cannot be analyzed. The exceptions are the range and
		// multirange constructors that CREATE TYPE generates.
		o.analyzed = strings.Contains(source, "range_constructor")
		o.opaque = !o.analyzed
	case source != "":
		o.analyzed = true
		*o.uses = readBody(source, language, newBudget(len(source)))
		o.uses.facts |= factPlans
		if language == "plpgsql" && text(6) == "" {
			o.declaredTypes = declaredTypes(source)
		}
		if text(6) != "" {
			o.uses.facts |= factOwnPath
		}
	case tree != "":
		o.analyzed = true
		*o.uses = readTree(tree)
		o.uses.facts |= factPlans
	default:
		o.opaque = true
	}
	defaults := readTree(text(9))
	o.uses.union(&defaults)
	o.uses.facts |= typeFacts(types...)
	for _, t := range types {
		if t >= firstUserOID {
			o.uses.types = append(o.uses.types, t)
		}
	}
	o.operandTypes = slices.Clone(types[1:])
	if o.results = []uint32{types[0]}; result == "record" {
		o.results = o.uses.types
	}
}

func (o *object) parseConstraint(row *Row, text func(int) string, ref func(int) uint32) {
	switch text(0) {
	case "f":
		o.kind, o.to, o.onUpdate, o.onDelete = objectForeignKey, ref(1), text(1)[0], text(2)[0]
	case "x":
		o.kind, o.when = objectPart, onInsert|onUpdate
		o.uses.operatorOIDs = append(o.uses.operatorOIDs, row.Refs[2:]...)
	default:
		o.kind, o.when = objectPart, onInsert|onUpdate
		if domain := ref(0); domain != 0 {
			o.kind, o.to = objectDomainCheck, domain
		}
	}
}

// The bits of pg_trigger.tgtype.
const (
	triggerInsert   = 1 << 2
	triggerDelete   = 1 << 3
	triggerUpdate   = 1 << 4
	triggerTruncate = 1 << 5
)

func (o *object) parseTrigger(text func(int) string) {
	o.kind = objectPart
	kind := number(text(0))
	if kind&triggerInsert != 0 {
		o.when |= onInsert
	}
	if kind&triggerUpdate != 0 {
		o.when |= onUpdate
	}
	if kind&triggerDelete != 0 {
		o.when |= onDelete
	}
	if kind&triggerTruncate != 0 {
		o.when |= onTruncate
	}
	if text(1) == "D" { // the trigger is disabled
		o.when = 0
	}
	for _, name := range []string{text(3), text(4)} {
		if name != "" {
			o.transitionTables = append(o.transitionTables, name)
		}
	}
}
