package lb

import (
	"strconv"
	"strings"
)

// A setter is a statement that changes settings until the end of its transaction, and that has the same effect on every
// server. It is a SET LOCAL, or a SELECT that consists only of calls of set_config(name, value, true) whose arguments
// are constants or parameters. A setter is never Read or Quiet, because the rest of its transaction depends on it.

// setterSettings lists the built-in settings that a setter may change.
var setterSettings = set(`role search_path timezone work_mem statement_timeout lock_timeout`)

// maxAssignments limits the calls in one setter, because the caller keeps a record of them for each Bind.
const maxAssignments = 64

// SetterName returns the name of a setting in lower case, and reports whether a setter may change the setting.
func SetterName(name string) (folded string, ok bool) {
	folded = foldSetting(name)
	return folded, setterSettings[folded] || customName(folded)
}

// customName reports whether name is a plain name of a custom setting, such as app.tenant.
func customName(name string) bool {
	return strings.Contains(name, ".") && plainSetting(name)
}

// Assignment describes one call of set_config in a setter.
type Assignment struct {
	Name string // lower-case name of the setting, or "" if a parameter holds it
	// NameParameter and ValueParameter are the numbers of the parameters that hold the arguments. They are 0 for a constant.
	NameParameter, ValueParameter int
}

// Assignments returns the calls of set_config in sql, whose verdict has Setter and EffectSetConfig. It returns nil if sql
// is not a setter. The caller must check the arguments that are parameters: a name with SetterName, and that no value is
// NULL, which would restore the default of one server.
func Assignments(sql []byte, settings LexSettings) (all []Assignment) {
	statements := split(valuedTokens(sql, settings))
	if len(statements) != 1 {
		return nil
	}
	s := statements[0]
	for i, t := range s {
		if !t.ident() || t.text != "set_config" || !s.at(i+1).self('(') {
			continue
		}
		name, comma := s.textArgument(i + 2)
		value, last := s.textArgument(comma + 1)
		if !s.at(comma).self(',') || !s.at(last).self(',') || !s.at(last+1).is("true") || !s.at(last+2).self(')') {
			return nil
		}
		a := Assignment{NameParameter: name.parameter(), ValueParameter: value.parameter()}
		named := a.NameParameter > 0
		if name.kind == kindText {
			a.Name, named = SetterName(name.value)
		}
		if !named || len(all) == maxAssignments || !value.literal() && a.ValueParameter == 0 || s.at(s.afterTextCast(last+3)).self(':') {
			return nil
		}
		all = append(all, a)
	}
	return all
}

// valuedTokens returns the tokens of sql with the values of strings and the numbers of parameters. It returns nil if the
// server may tokenize sql differently.
func valuedTokens(sql []byte, settings LexSettings) statement {
	l := lexer{s: sql, out: make([]byte, 0, len(sql)+16), scs: settings.StandardConformingStrings, verbatim: true, allVerbatim: true, namesParameters: true}
	if l.run(); !settings.SafeEncoding || l.flags&unreliableTokenFlags != 0 {
		return nil
	}
	return newBudget(len(l.out)).decode(l.out)
}

// parameter returns the number of the parameter that a token from valuedTokens stands for, or 0.
func (t token) parameter() int {
	digits, ok := strings.CutPrefix(t.text, "$")
	if n, err := strconv.Atoi(digits); ok && err == nil && t.kind == kindWord {
		return n
	}
	return 0
}

// textArgument returns the token at i, and the index after it and any cast of it to text.
func (s statement) textArgument(i int) (t token, next int) { return s.at(i), s.afterTextCast(i + 1) }

// afterTextCast returns the index after the cast to text at i, or i if there is none.
func (s statement) afterTextCast(i int) int {
	if s.at(i).self(':') && s.at(i+1).self(':') && s.at(i+2).is("text") {
		return i + 3
	}
	return i
}
