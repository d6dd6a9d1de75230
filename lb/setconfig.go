package lb

import "strings"

// ConfigChange describes one call of set_config.
type ConfigChange struct {
	Name  string // lower-case name of the setting
	Local bool   // the change ends with the transaction, although a custom setting remains defined
	Cast  bool   // the result is cast to another type, so it is not the text of the new value
}

// SetConfig returns the changes made by the calls of set_config in sql, in order. sql must be a single SELECT
// that consists only of such calls, each with a plain string as its first argument and true or false as its
// third, or have the form that pg_dump uses. Otherwise ok is false, and the statement may change anything.
//
// Call SetConfig for every query string whose verdict has EffectSetConfig, because query strings that share a
// verdict can change different settings.
func SetConfig(sql []byte, settings LexSettings) (changes []ConfigChange, ok bool) {
	if !settings.SafeEncoding {
		return nil, false
	}
	l := lexer{s: sql, scs: settings.StandardConformingStrings, verbatim: true, allVerbatim: true}
	l.run()
	if l.flags&unreliableTokenFlags != 0 {
		return nil, false
	}
	statements := split(newBudget(len(l.out)).decode(l.out))
	if len(statements) != 1 {
		return nil, false
	}
	return statements[0].setConfig(true)
}

// unreliableTokenFlags are the fingerprint flags which indicate that the server may tokenize the query string
// differently.
const unreliableTokenFlags = flagBroken | flagAmbiguousString | flagUnsafeBytes | flagUnsafeEncoding | flagUnicodeName

// setConfig parses a SELECT that consists only of calls of set_config. valued is true if the tokens include
// the values of strings. If it is false, setConfig checks only the shape of the statement.
func (s statement) setConfig(valued bool) (changes []ConfigChange, ok bool) {
	if !s.at(0).is("select") {
		return nil, false
	}
	if change, ok := s.setConfigIfKnown(valued); ok {
		return []ConfigChange{change}, true
	}
	for i := 1; ; i++ {
		if s.at(i).ident() && s[i].text == "pg_catalog" && s.at(i+1).self('.') {
			i += 2
		}
		if !s.at(i).ident() || s[i].text != "set_config" || !s.at(i+1).self('(') || s[i+1].match < 0 {
			return nil, false
		}
		end := s[i+1].match
		change, ok := configChange(s.part(i+2, end), valued)
		if !ok {
			return nil, false
		}
		next, typ := s.cast(end + 1)
		i, change.Cast = next, typ != "" && typ != "text"
		changes = append(changes, change)
		if s.at(i).is("as") {
			i++
		}
		if s.at(i).ident() {
			i++
		}
		switch {
		case i == len(s):
			return changes, true
		case !s[i].self(','):
			return nil, false
		}
	}
}

// setConfigIfKnown parses the statement with which pg_dump changes a setting that older servers lack:
//
//	SELECT set_config(name, 'value', false) FROM pg_settings WHERE name = 'setting'
func (s statement) setConfigIfKnown(valued bool) (ConfigChange, bool) {
	end := len(s) - 7 // the closing parenthesis
	if end < 5 || !s[1].is("set_config") || !s[2].self('(') || s[2].match != end || !s[3].is("name") ||
		!s.words(end+1, "from", "pg_settings", "where", "name") || !s[end+5].self('=') {
		return ConfigChange{}, false
	}
	return configChange(append(statement{s[end+6]}, s[4:end]...), valued)
}

// configChange parses the arguments of one call of set_config.
func configChange(args statement, valued bool) (ConfigChange, bool) {
	var values []token
	var types []string
	for i := 0; i < len(args); i++ {
		t := args[i]
		if !t.literal() && !(valued && (t.is("true") || t.is("false") || t.is("null"))) {
			return ConfigChange{}, false
		}
		next, typ := args.cast(i + 1)
		values, types = append(values, t), append(types, typ)
		if i = next; i < len(args) && (!args[i].self(',') || i+1 == len(args)) {
			return ConfigChange{}, false
		}
	}
	if !valued {
		return ConfigChange{}, len(values) > 0
	}
	if len(values) != 3 || types[0] != "" && types[0] != "text" || types[2] != "" && types[2] != "bool" && types[2] != "boolean" {
		return ConfigChange{}, false
	}
	name, local := foldSetting(values[0].value), values[2]
	if values[0].kind != kindText || !plainSetting(name) || !local.is("true") && !local.is("false") {
		return ConfigChange{}, false
	}
	return ConfigChange{Name: name, Local: local.is("true")}, true
}

// cast skips any :: casts at i. It returns the index after them and the type of the last cast. The type is
// "?" if it is qualified or has a modifier, and "" if there is no cast.
func (s statement) cast(i int) (next int, typ string) {
	for s.at(i).self(':') && s.at(i+1).self(':') && s.at(i+2).ident() {
		typ = s[i+2].text
		for i += 3; s.at(i).self('.') && s.at(i+1).ident(); i += 2 {
			typ = "?"
		}
		if s.at(i).self('(') && s[i].match > i {
			typ = "?"
			i = s[i].match + 1
		}
	}
	return i, typ
}

// plainSetting reports whether name is a valid ASCII name of an ordinary setting, which simply stores its
// value. The seed and the characteristics of the current transaction are not ordinary settings.
func plainSetting(name string) bool {
	switch name {
	case "", "seed", "transaction_isolation", "transaction_read_only", "transaction_deferrable":
		return false
	}
	return strings.IndexFunc(name, func(r rune) bool {
		return r >= 0x80 || class[r]&(classIdentStart|classDigit) == 0 && r != '.' && r != '$'
	}) < 0
}
