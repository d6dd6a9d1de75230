package lb

import (
	"strconv"
	"strings"
)

// These are the OIDs of the built-in functions whose arguments are analyzed in a stored expression tree
// (pg_node_tree), and of their argument types. The OIDs never change.
const (
	oidNextval   = 1574
	oidSetval    = 1576
	oidSetvalTo  = 1765
	oidSetConfig = 2078
	oidText      = 25
	oidRegclass  = 2205
)

// firstUserOID is the lowest OID of objects created after initdb (FirstNormalObjectId).
const firstUserOID = 16384

// readTree analyzes a stored expression tree (pg_node_tree), such as a default, check constraint, rule or
// policy. It searches for the fields that refer to objects by OID. outfuncs.c has used the same names for
// them since PostgreSQL 13.
func readTree(text string) uses {
	var u uses
	for i := strings.IndexByte(text, ':'); i >= 0; {
		rest := text[i+1:]
		if name, value, ok := strings.Cut(rest[:min(len(rest), 64)], " "); ok {
			u.field(name, value, text, i+1)
		}
		next := strings.IndexByte(rest, ':')
		if next < 0 {
			break
		}
		i += 1 + next
	}
	u.compact()
	return u
}

// field analyzes one field of a stored tree. The field's name starts at text[i].
func (u *uses) field(name, value, text string, i int) {
	switch name {
	case "funcid":
		if read, ok := treeSettingRead(number(value), text, i); ok {
			u.settingsRead = append(u.settingsRead, read)
		} else {
			u.call(number(value), text[i:])
		}
	case "opfuncid", "aggfnoid", "winfnoid":
		u.function(number(value))
	case "opno", "eqop", "sortop":
		if oid := number(value); oid >= firstUserOID {
			u.operatorOIDs = append(u.operatorOIDs, oid)
		}
	case "opnos":
		u.operatorOIDs = appendList(u.operatorOIDs, text[i:])
	case "funccoltypes", "coltypes": // the types in a column definition list, as in AS x (a t)
		u.types = appendList(u.types, text[i:])
		list, _, _ := strings.Cut(text[i:], ")")
		for word := range strings.FieldsSeq(list) {
			u.facts |= typeFacts(number(word))
		}
	case "vartype", "funcresulttype", "opresulttype", "paramtype":
		if ZonedType(number(value)) {
			u.facts |= factSessionZone
		}
	case "varattno":
		if strings.HasPrefix(value, "0 ") { // the whole row
			u.facts |= factZonedColumn
		}
	case "typid": // the RETURNING clause of an SQL/JSON function
		u.facts |= typeFacts(number(value))
	case "relid":
		if oid := number(value); oid >= firstUserOID {
			u.relations = append(u.relations, oid)
		} else if oid != 0 {
			u.facts |= factPrimary // the relation is a system catalog
		}
	case "resulttype", "consttype":
		// Record user-defined types, because a coercion runs the type's functions or a domain's checks. A
		// constant counts too, because one such as NULL::t can tell a function which type of value to create.
		if oid := number(value); oid >= firstUserOID {
			u.types = append(u.types, oid)
		} else if name == "resulttype" { // the coercion may parse a string from a table
			u.facts |= typeFacts(oid)
		} else if ZonedType(oid) {
			u.facts |= factSessionZone
		}
	case "constvalue": // the constant may be a string such as 'now' that is cast to a time at run time
		if strings.HasPrefix(value, "<>") {
			return
		}
		list, _, _ := strings.Cut(text[i:], "]")
		if _, list, _ = strings.Cut(list, "["); containsRelativeTime(octets(list)) {
			u.facts |= factClock
		}
	case "seqid": // the sequence of an identity column
		u.facts |= factNextval | factSideEffects | factPrimary
		u.sequences = append(u.sequences, number(value))
	case "commandType":
		if c := number(value); c >= 2 {
			u.modifies = true
			u.facts |= factSideEffects | factPrimary
		}
	case "rowMarks":
		if strings.HasPrefix(value, "(") {
			u.facts |= factSideEffects | factPrimary
		}
	case "repeatable":
		if strings.HasPrefix(value, "<>") { // without REPEATABLE, TABLESAMPLE returns different rows each time
			u.facts |= factPrimary
		}
	case "op":
		if strings.HasSuffix(text[:i-1], "{SQLVALUEFUNCTION ") {
			// PostgreSQL's SQLValueFunctionOp values up to this one read the clock. The later ones read
			// session state such as the current user.
			const localTimestamp = 8
			if number(value) <= localTimestamp {
				u.facts |= factClock
			} else {
				u.facts |= factSetting
			}
		}
	}
}

// appendList appends to oids the OIDs of user-defined objects in the list at the start of text.
func appendList(oids []uint32, text string) []uint32 {
	list, _, _ := strings.Cut(text, ")")
	for _, word := range strings.Fields(list) {
		if oid := number(word); oid >= firstUserOID {
			oids = append(oids, oid)
		}
	}
	return oids
}

func (u *uses) function(oid uint32) {
	// If set_config is called indirectly, for example by an aggregate, its arguments are unknown, so it may
	// change any setting.
	if oid == oidSetConfig {
		u.addUnknownSetting()
	}
	if oid != 0 {
		u.functions = append(u.functions, oid)
	}
}

// call analyzes a call of the function with the given OID. rest is the remainder of the tree, which contains
// the arguments.
func (u *uses) call(oid uint32, rest string) {
	switch oid {
	case oidNextval, oidSetval, oidSetvalTo:
		u.facts |= factNextval | factSideEffects | factPrimary
		args := arguments(rest)
		if sequence, ok := constant(args, 0, oidRegclass); ok {
			u.sequences = append(u.sequences, number(sequence))
		} else {
			u.facts |= factAnySequence
		}
	case oidSetConfig:
		u.facts |= factSideEffects | factPrimary | factSets
		args := arguments(rest)
		name, ok := constant(args, 0, oidText)
		name = foldSetting(decodeText(name))
		if local, known := constant(args, 2, 0); known && strings.HasPrefix(local, "1") {
			if u.addLocalSettings(name); !ok {
				u.facts |= factMovesPath | factMovesMeaning | factEscapesReadOnly
			}
			return
		}
		if ok && plainSetting(name) {
			u.addSessionSettings(name)
		} else {
			u.addUnknownSetting()
		}
	default:
		u.function(oid)
	}
}

// arguments returns the nodes in the first ":args" list in s.
func arguments(s string) []string {
	const field = ":args ("
	start := strings.Index(s, field)
	if start < 0 {
		return nil
	}
	var out []string
	depth, from := 0, 0
	for i := start + len(field); i < len(s); i++ {
		switch s[i] {
		case '\\':
			i++
		case '{':
			if depth++; depth == 1 {
				from = i
			}
		case '}':
			if depth--; depth == 0 {
				out = append(out, s[from:i+1])
			}
		case ')':
			if depth == 0 {
				return out
			}
		}
	}
	return out
}

// constant returns the value of args[i] if it is a non-null constant of type typ. A typ of 0 matches any
// type. The value is the list of bytes as written in the tree, except that a regclass is returned as a
// decimal OID.
func constant(args []string, i int, typ uint32) (string, bool) {
	if i >= len(args) || !strings.HasPrefix(args[i], "{CONST :consttype ") {
		return "", false
	}
	if typ != 0 && number(args[i][len("{CONST :consttype "):]) != typ {
		return "", false
	}
	_, value, ok := strings.Cut(args[i], ":constvalue ")
	if !ok || strings.HasPrefix(value, "<>") {
		return "", false
	}
	_, value, ok = strings.Cut(value, "[ ")
	value, _, _ = strings.Cut(value, "]")
	if typ != oidRegclass {
		return value, ok
	}
	oid := uint32(0)
	for i, b := range octets(value) { // assumes a little-endian server
		if i < 4 {
			oid |= uint32(b) << (8 * i)
		}
	}
	return strconv.FormatUint(uint64(oid), 10), ok
}

// decodeText returns the string in a constant of type text, skipping the four-byte length header.
func decodeText(value string) string {
	b := octets(value)
	return string(b[min(4, len(b)):])
}

func octets(value string) []byte {
	var out []byte
	for _, word := range strings.Fields(value) {
		n, err := strconv.Atoi(word) // may be negative, since bytes are written as signed char
		if err != nil {
			return nil
		}
		out = append(out, byte(n))
	}
	return out
}

// number parses the decimal digits at the start of s.
func number(s string) uint32 {
	n := uint32(0)
	for i := 0; i < len(s) && s[i] >= '0' && s[i] <= '9'; i++ {
		n = n*10 + uint32(s[i]-'0')
	}
	return n
}
