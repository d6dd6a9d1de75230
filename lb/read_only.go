package lb

import "strings"

// readWrite reports a statement that asks for a read-write transaction, or may: the names in it are not what the bytes
// say. One that only changes the default of later transactions does not.
func (s statement) readWrite(escaped bool) bool {
	if len(s) == 0 || !s[0].is("begin") && !s[0].is("start") && !s[0].is("set") && !s[0].is("reset") {
		return false
	}
	for i := range s {
		switch {
		case s.words(i, "session", "characteristics"):
			return false
		case s.words(i, "read", "write"), escaped && s[i].kind == kindQuoted,
			s[i].ident() && strings.EqualFold(s[i].text, "transaction_read_only") && !s.at(len(s)-1).is("on"):
			return true
		}
	}
	return false
}

// A read-only transaction on a primary is a weaker guard than a standby. A client can leave it by changing
// transaction_read_only, before PostgreSQL 16 even in the middle of a query, and some commands and functions write in
// spite of it. factEscapes marks everything that is not proven to do neither. INSERT and the like do not have that
// fact: the server refuses them.

// StaysReadOnly reports that the text sql, on which v is the verdict, is proven unable to leave a read-only transaction
// or to write in one. The proof assumes that a function or table which the catalog lacks does not exist: see Missing.
// It also assumes that the server reads the text under these settings.
func (v *Verdict) StaysReadOnly(sql []byte, settings LexSettings) bool {
	if !v.confined || !v.namesSetConfig {
		return v.confined
	}
	l := lexer{s: sql, scs: settings.StandardConformingStrings, verbatim: true, allVerbatim: true}
	l.run()
	b := newBudget(len(l.out))
	ts := statement(b.decode(l.out))
	for i, t := range ts {
		if t.ident() && t.text == "set_config" && !ts.configuresOther(i) {
			return false
		}
	}
	return !b.exceeded
}

// SurelyReadOnly is StaysReadOnly for a caller that does not look at the text or wait for the catalog.
func (v *Verdict) SurelyReadOnly() bool {
	return v.confined && !v.namesSetConfig && !v.Unknown && v.Effects&EffectExecute == 0
}

// decidesReadOnly reports whether a setting is one of the two that make transactions read-only. name must be folded.
func decidesReadOnly(name string) bool {
	return name == "transaction_read_only" || name == "default_transaction_read_only"
}

// configuresOther reports that the set_config at i cannot turn one of those off: either its first argument is a constant
// that names another setting, or its second one is a string that is no spelling of false. pg_dump needs the latter.
func (s statement) configuresOther(i int) bool {
	name, comma := s.at(i+2), i+3
	if s.at(comma).self(':') && s.at(comma+1).self(':') && s.at(comma+2).is("text") {
		comma += 3
	}
	if !s.at(i+1).self('(') || !s.at(comma).self(',') || !name.ident() && !name.literal() {
		return false
	}
	if name.kind == kindText {
		return !decidesReadOnly(foldSetting(name.value))
	}
	value := s.at(comma + 1)
	return value.kind == kindText && s.at(comma+2).self(',') && strings.IndexAny(strings.TrimSpace(value.value), "fFnNoO0") != 0
}

// allowedReadOnly reports a kind of statement that cannot escape by itself, whatever it calls. The statement inside
// of EXPLAIN or PREPARE is checked separately.
func (s statement) allowedReadOnly() bool {
	if s[0].kind != kindWord {
		return isQuery(s)
	}
	switch s[0].text {
	case "select", "values", "table", "with", "insert", "update", "delete", "merge", "explain", "execute", "deallocate",
		"declare", "fetch", "move", "close", "show", "discard", "unlisten", "savepoint", "release", "end", "abort":
		return true
	case "copy": // classification.copy checks where the data goes
		return true
	case "begin", "start", "set", "reset":
		// The server folds a name beyond ASCII by its locale, which may turn it into an ASCII name.
		return !s.readWrite(false) && (s.at(2).self('.') || ascii(s.at(1).text)) && (!s.at(1).is("local") && !s.at(1).is("session") || ascii(s.at(2).text))
	case "commit", "rollback":
		return !s.at(1).is("prepared")
	case "prepare":
		return !s.at(1).is("transaction") || !s.at(2).literal()
	case "lock": // the modes that a standby allows; pg_dump takes ACCESS SHARE
		mode := len(s) - 4
		if s.at(len(s) - 1).is("nowait") {
			mode--
		}
		return s.words(mode, "in", "access", "share", "mode") || s.words(mode, "in", "row", "share", "mode") || s.words(mode, "in", "row", "exclusive", "mode")
	}
	return false
}

// setsReadWriteDefault reports a statement that may turn default_transaction_read_only off.
func (s statement) setsReadWriteDefault() bool {
	if !s[0].is("set") || s.at(len(s)-1).is("on") {
		return false
	}
	for i, t := range s {
		if s.words(i, "read", "write") || t.ident() && strings.EqualFold(t.text, "default_transaction_read_only") {
			return true
		}
	}
	return false
}

// writesInReadOnly are the functions of PostgreSQL that look harmless, and that a read-only transaction does not keep from writing.
var writesInReadOnly = set(`pg_notify txid_current pg_current_xact_id
	lo_creat lo_create lo_export lo_from_bytea lo_import lo_put lo_truncate lo_truncate64 lo_unlink lowrite`)

// harmlessInReadOnly reports a volatile function of PostgreSQL that writes nothing, or that a read-only transaction refuses,
// unless it is among writesInReadOnly. The arguments of set_config are checked where it is called.
func harmlessInReadOnly(name string) bool {
	for _, prefix := range []string{
		"pg_get_", "pg_stat_get_", "pg_control_", "pg_ls_", "pg_show_", "pg_read_", "pg_stat_file", "pg_current_logfile", "pg_hba_file_rules",
		"pg_ident_file_mappings", "pg_collation_actual_version", "pg_database_collation_actual_version", "pg_jit_available",
		"pg_export_snapshot", "setseed", "array_shuffle", "array_sample",
	} {
		if strings.HasPrefix(name, prefix) {
			return true
		}
	}
	return leavesNothing[name]
}
