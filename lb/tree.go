package lb

import (
	"strconv"
	"strings"
)

// The functions of PostgreSQL whose arguments count in a stored tree. Their OIDs never change.
const (
	oidNextval   = 1574
	oidSetval    = 1576
	oidSetvalTo  = 1765
	oidSetConfig = 2078
	oidText      = 25
	oidRegclass  = 2205
)

// firstUserOID is the first OID of what was not there after initdb (FirstNormalObjectId).
const firstUserOID = 16384

// readTree reads a stored tree (pg_node_tree): a default, a check, a rule, a policy. It looks for
// the fields that name something by its OID; outfuncs.c has written the same ones since 13.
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

// field reads one field of a tree, which stands in text at i.
func (u *uses) field(name, value, text string, i int) {
	switch name {
	case "funcid":
		u.call(number(value), text[i:])
	case "opfuncid", "aggfnoid", "winfnoid":
		u.function(number(value))
	case "opno", "eqop", "sortop":
		if oid := number(value); oid >= firstUserOID {
			u.operatorOIDs = append(u.operatorOIDs, oid)
		}
	case "opnos":
		u.operatorOIDs = appendList(u.operatorOIDs, text[i:])
	case "funccoltypes", "coltypes": // of a column list: AS x (a t)
		u.types = appendList(u.types, text[i:])
	case "relid":
		if oid := number(value); oid >= firstUserOID {
			u.relations = append(u.relations, oid)
		} else if oid != 0 {
			u.facts |= factPrimary // a system catalog
		}
	case "resulttype", "consttype": // of a coercion: through the type's functions, or a domain's checks; NULL::t may say what is to be made
		if oid := number(value); oid >= firstUserOID {
			u.types = append(u.types, oid)
		}
	case "constvalue": // perhaps a text that is cast to a time when it is evaluated
		if strings.HasPrefix(value, "<>") {
			return
		}
		list, _, _ := strings.Cut(text[i:], "]")
		if _, list, _ = strings.Cut(list, "["); namesMoment(octets(list)) {
			u.facts |= factClock
		}
	case "seqid": // an identity column
		u.facts |= factDraws | factSideEffects | factPrimary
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
		if strings.HasPrefix(value, "<>") { // TABLESAMPLE is another one each time
			u.facts |= factPrimary
		}
	case "op":
		if strings.HasSuffix(text[:i-1], "{SQLVALUEFUNCTION ") {
			const localTimestamp = 8 // the last of those that read the clock
			if number(value) <= localTimestamp {
				u.facts |= factClock
			} else {
				u.facts |= factSetting
			}
		}
	}
}

// appendList appends the OIDs of users' objects in the list that text starts with.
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
	if oid == oidSetConfig { // as the function of an aggregate, its arguments are not known
		u.computes()
	}
	if oid != 0 {
		u.functions = append(u.functions, oid)
	}
}

// call reads a call, whose arguments follow in rest.
func (u *uses) call(oid uint32, rest string) {
	switch oid {
	case oidNextval, oidSetval, oidSetvalTo:
		u.facts |= factDraws | factSideEffects | factPrimary
		args := arguments(rest)
		if sequence, ok := constant(args, 0, oidRegclass); ok {
			u.sequences = append(u.sequences, number(sequence))
		} else {
			u.facts |= factDrawsAny
		}
	case oidSetConfig:
		u.facts |= factSideEffects | factPrimary
		args := arguments(rest)
		name, ok := constant(args, 0, oidText)
		name = foldSetting(decode(name))
		if local, known := constant(args, 2, 0); known && strings.HasPrefix(local, "1") {
			if u.moves(name); !ok {
				u.facts |= factMovesPath | factMovesMeaning | factEscapes
			}
			return
		}
		if ok && plainSetting(name) {
			u.asks(name)
		} else {
			u.computes()
		}
	default:
		u.function(oid)
	}
}

// arguments returns the nodes behind the first ":args (" of a call.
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

// constant returns the bytes of a constant among arguments, as the tree has them. typ 0: any.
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
	for i, b := range octets(value) { // as a little-endian server writes it
		if i < 4 {
			oid |= uint32(b) << (8 * i)
		}
	}
	return strconv.FormatUint(uint64(oid), 10), ok
}

// decode returns the text of a constant of type text: four bytes of length come first.
func decode(value string) string {
	b := octets(value)
	return string(b[min(4, len(b)):])
}

func octets(value string) []byte {
	var out []byte
	for _, word := range strings.Fields(value) {
		n, err := strconv.Atoi(word) // of a signed char
		if err != nil {
			return nil
		}
		out = append(out, byte(n))
	}
	return out
}

// number reads the digits that s starts with.
func number(s string) uint32 {
	n := uint32(0)
	for i := 0; i < len(s) && s[i] >= '0' && s[i] <= '9'; i++ {
		n = n*10 + uint32(s[i]-'0')
	}
	return n
}
