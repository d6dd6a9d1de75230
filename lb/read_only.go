package lb

import "strings"

// readWrite reports whether s may request a read-write transaction. If escaped is true, the query string has
// Unicode escapes, so any quoted name might be transaction_read_only. It returns false for a statement that
// only changes the default for later transactions.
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

// A read-only transaction on a primary gives less protection than a standby. A client can leave read-only
// mode by changing transaction_read_only, before PostgreSQL 16 even in the middle of a query. Some commands
// and functions also write in spite of it. factEscapesReadOnly marks all code that might do either. Commands
// such as INSERT do not have that fact, because the server rejects them.

// StaysReadOnly reports whether sql is proven unable to leave a read-only transaction or to write in one. v
// must be the verdict for sql. The proof assumes that functions and tables that are not in the catalog do not
// exist (see Missing), and that the server parses sql with the given settings.
func (v *Verdict) StaysReadOnly(sql []byte, settings LexSettings) bool {
	if !v.confined || !v.namesSetConfig {
		return v.confined
	}
	l := lexer{s: sql, scs: settings.StandardConformingStrings, verbatim: true, allVerbatim: true}
	l.run()
	b := newBudget(len(l.out))
	ts := statement(b.decode(l.out))
	for i, t := range ts {
		if t.ident() && t.text == "set_config" && !ts.keepsReadOnly(i) {
			return false
		}
	}
	return !b.exceeded
}

// SurelyReadOnly reports whether the verdict alone proves that the query can neither leave a read-only
// transaction nor write in one. It is a stricter form of StaysReadOnly, for callers that cannot examine the
// query string or wait for the catalog.
func (v *Verdict) SurelyReadOnly() bool {
	return v.confined && !v.namesSetConfig && !v.Unknown && v.Effects&EffectExecute == 0
}

// decidesReadOnly reports whether name is one of the two settings that make transactions read-only. name must
// be in lower case.
func decidesReadOnly(name string) bool {
	return name == "transaction_read_only" || name == "default_transaction_read_only"
}

// keepsReadOnly reports whether the call of set_config at i is unable to turn read-only mode off. If the
// value of its first argument is known, it must name a setting that does not control read-only mode. If the
// first argument is a variable or parameter, the second must be a string that cannot mean false. pg_dump
// needs the second case.
func (s statement) keepsReadOnly(i int) bool {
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

// allowedReadOnly reports whether s is a kind of command that cannot itself escape from a read-only
// transaction. The functions that it calls, and the statement inside EXPLAIN or PREPARE, are checked
// separately.
func (s statement) allowedReadOnly() bool {
	if s[0].kind != kindWord {
		return isQuery(s)
	}
	switch s[0].text {
	case "select", "values", "table", "with", "insert", "update", "delete", "merge", "explain", "execute", "deallocate",
		"declare", "fetch", "move", "close", "show", "discard", "unlisten", "savepoint", "release", "end", "abort":
		return true
	case "copy":
		// COPY is allowed here. classification.copy separately flags the forms that use a file or program.
		return true
	case "begin", "start", "set", "reset":
		// Reject non-ASCII setting names. The server converts them to lower case using its locale, which may
		// produce the ASCII name of a setting that controls read-only mode.
		return !s.readWrite(false) && (s.at(2).self('.') || ascii(s.at(1).text)) && (!s.at(1).is("local") && !s.at(1).is("session") || ascii(s.at(2).text))
	case "commit", "rollback":
		return !s.at(1).is("prepared")
	case "prepare":
		return !s.at(1).is("transaction") || !s.at(2).literal()
	case "lock": // allow the lock modes that a standby allows; pg_dump uses ACCESS SHARE
		mode := len(s) - 4
		if s.at(len(s) - 1).is("nowait") {
			mode--
		}
		return s.words(mode, "in", "access", "share", "mode") || s.words(mode, "in", "row", "share", "mode") || s.words(mode, "in", "row", "exclusive", "mode")
	}
	return false
}

// setsReadWriteDefault reports whether s may turn default_transaction_read_only off.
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

// writesInReadOnly lists built-in functions that look harmless but can write even in a read-only transaction.
var writesInReadOnly = set(`pg_notify txid_current pg_current_xact_id
	lo_creat lo_create lo_export lo_from_bytea lo_import lo_put lo_truncate lo_truncate64 lo_unlink lowrite`)

// harmlessInReadOnly reports whether a volatile built-in function cannot write in a read-only transaction,
// either because it writes nothing or because the server rejects it there. The caller must also check
// writesInReadOnly, which takes precedence. set_config counts as harmless here, because its arguments are
// checked at each call.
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
	return sessionNeutralFunctions[name]
}
