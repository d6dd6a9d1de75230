package core

import (
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/lb"
)

// Some statements, such as calls to user-defined functions, may change session state in ways that their text
// does not reveal (lb.Verdict.Asks). After such a transaction, the core sends the server one internal query,
// the state query. It fetches the state that pins the session, such as temporary tables, and the settings
// that the database's functions are known to change. The settings are then applied to the session's other
// connections.

// stateQuery describes what the core must fetch in its next query for the session's state. It is used while
// pinNeedsQuery is set.
type stateQuery struct {
	settings []string // fetch the values of these settings
	inFlight int32    // the query in flight fetches settings[:inFlight]
	pins     bool     // fetch the session's pins
	changed  bool     // fetch the names of all settings that the session has changed
	// compares is true if the query in flight also lists the settings that differ from their login values, so
	// that unchanged ones can be ignored.
	compares bool
}

// queryPins fetches the session's pins as a space-separated list of the words in AllPins.
const queryPins = "SELECT pg_catalog.concat_ws(' '" +
	", CASE WHEN EXISTS (SELECT FROM pg_catalog.pg_depend WHERE refclassid = 'pg_catalog.pg_namespace'::pg_catalog.regclass" +
	" AND refobjid = pg_catalog.pg_my_temp_schema()) THEN 'temporary' END" +
	", CASE WHEN EXISTS (SELECT " + fromChannels + ") THEN 'listen' END" +
	", CASE WHEN EXISTS (SELECT " + fromCursors + ") THEN 'cursor' END" +
	", CASE WHEN EXISTS (SELECT " + fromLocks + ") THEN 'lock' END)"

const (
	fromChannels = "FROM pg_catalog.pg_listening_channels()"
	fromCursors  = "FROM pg_catalog.pg_cursors WHERE is_holdable"
	fromLocks    = "FROM pg_catalog.pg_locks WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid()"
)

// queryChanged is a result column that lists the settings whose values differ from their login values, except
// custom settings. Settings that the session is not allowed to change are followed by deniedMark.
const queryChanged = ", (SELECT pg_catalog.concat_ws(' '" +
	", CASE WHEN pg_catalog.pg_get_userbyid(usesysid) OPERATOR(pg_catalog.<>) SESSION_USER THEN 'session_authorization' END" +
	", CASE WHEN pg_catalog.current_setting('role') OPERATOR(pg_catalog.<>) 'none' THEN 'role' END" +
	", (SELECT pg_catalog.string_agg(pg_catalog.concat(pg_catalog.lower(name), CASE WHEN context OPERATOR(pg_catalog.=) 'superuser'" +
	" AND pg_catalog.current_setting('is_superuser') OPERATOR(pg_catalog.=) 'off' THEN '" + deniedMark + "' END), ' ') FROM pg_catalog.pg_settings" +
	// The source column is tested too, because some settings differ from reset_val even when unchanged.
	" WHERE source OPERATOR(pg_catalog.=) 'session' AND setting OPERATOR(pg_catalog.<>) reset_val" +
	" AND name OPERATOR(pg_catalog.<>) 'exit_on_error'))" + // the core sets exit_on_error itself; see failClosed
	" FROM pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid()))"

// deniedMark is appended to a setting's name in the result of queryChanged if only a superuser may set it and
// the session is not one. A more privileged function must have changed such a setting.
const deniedMark = "!"

// sendStateQuery asks the primary for the session's pins and for the settings that may have changed. pins is
// the SELECT that fetches the pins: the result of pinsQuery or a variant of it.
func (own *settings) sendStateQuery(primary *server, pins string) {
	own.recheckPins = false
	sql := "SELECT ''"
	q := &own.query
	if q.pins || own.pins&(pinTemporary|pinListen|pinCursor|pinLock) != 0 {
		sql = pins
	}
	if len(q.settings) > 0 {
		q.inFlight, q.compares = int32(len(q.settings)), slices.ContainsFunc(q.settings, own.mustCompare)
	}
	if q.changed || q.compares {
		sql += queryChanged
	}
	for _, name := range q.settings {
		sql += ", pg_catalog.current_setting(" + sqlquote.ASCIILiteral(name) + ", true)"
	}
	primary.injectQuery(sql, purposeState)
}

// handleStateRow updates the session's pins and settings from the result row of the state query.
func (own *settings) handleStateRow(primary *server, body []byte) {
	columns, ok := pgwire.ReadDataRow(body)
	q := own.query
	names := q.settings[:q.inFlight]
	first := 1
	if q.changed || q.compares {
		first = 2
	}
	if !ok || len(columns) != first+len(names) {
		return // the session stays pinned, and the query is repeated later
	}
	var changed []string
	if first == 2 {
		changed = strings.Fields(string(columns[1]))
	}
	words := strings.Fields(string(columns[0]))
	own.noteCounts(words)
	for _, p := range AllPins {
		switch {
		case slices.Contains(words, p.word):
			own.pins |= p.pin
		case p.word != "":
			own.pins &^= p.pin
		}
	}
	own.pins &^= pinNeedsQuery
	if !own.pinned(pinHeld) {
		own.heldPeriod++
	}
	// If the connection is listening but no channel is known, a function must have run LISTEN.
	own.unknownChannels = own.unknownChannels || own.pinned(pinListen) && len(own.channels) == 0
	// Update the pins that would remain after a ROLLBACK. The query ran before any transaction that is open
	// now, so the pins that it found are among them.
	if own.pinsBeforeTx&pinUnknown == 0 {
		own.pinsBeforeTx = own.pinsBeforeTx&^(pinNeedsQuery|pinTemporary|pinListen|pinLock|pinCursor) | own.pins&pinBound
	}
	if q.pins || q.changed || q.inFlight > 0 {
		own.query = stateQuery{settings: q.settings[q.inFlight:]}
	}
	if len(names) > 0 {
		own.recordValues(primary, names, columns[first:], changed, q.compares)
	}
	if q.changed {
		own.queryChangedValues(changed)
	}
	own.predictPinsInFlight(primary)
	if own.pins&pinListen == 0 {
		if own.unknownChannels = false; !own.sharesListens && len(own.channels) > 0 {
			own.channels = nil
		}
	}
}

// queryChangedValues schedules another query for the values of the settings that the server listed as
// changed. It also includes the settings that the session already tracks.
func (own *settings) queryChangedValues(changed []string) {
	var names []string
	for _, name := range changed {
		names = append(names, strings.TrimSuffix(name, deniedMark))
	}
	for i := range own.entries {
		names = append(names, own.entries[i].names...)
	}
	if name := own.reported.get(applicationName); name != nil && name.Value == own.appName {
		names = slices.DeleteFunc(names, func(n string) bool { return n == applicationName })
	}
	own.querySettings(append(names, own.custom...)...)
}

// mayBeUnchanged reports whether a setting may still have its login value. Such a value must not be recorded,
// because every connection already has it and often only a superuser may set it. The result is false for
// custom settings and for settings that the session already tracks. It is also false for role, because
// queryChanged cannot tell a role that ALTER ROLE sets at login from one that the session has set.
func (own *settings) mayBeUnchanged(name string) bool {
	return !strings.Contains(name, ".") && name != "role" && !own.has(name)
}

// mustCompare reports whether the server must be asked if a setting differs from its login value. That is
// necessary if the setting may be unchanged and its login value is not cached. The comparison (queryChanged)
// is avoided where possible, because it takes ten times as long as fetching the values.
func (own *settings) mustCompare(name string) bool {
	_, known := own.unchanged[name]
	return !known && own.mayBeUnchanged(name)
}

// recordValues records the setting values that the server returned, so that they follow the session to other
// connections. If compared is true, changed lists the settings that differ from their login values.
func (own *settings) recordValues(s *server, names []string, values [][]byte, changed []string, compared bool) {
	// record session_authorization first, because it resets the role
	if i := slices.Index(names, sessionAuthorization); i > 0 {
		names, values = slices.Clone(names), slices.Clone(values)
		names[0], names[i], values[0], values[i] = names[i], names[0], values[i], values[0]
	}
	for i, name := range names {
		value := string(values[i])
		if values[i] == nil || value == "" && strings.Contains(name, ".") && !own.has(name) {
			continue // the setting was never set
		}
		if name == minMessages {
			value = s.clientMinMessages(value)
		}
		was, known := own.unchanged[name]
		switch {
		case !own.mayBeUnchanged(name), compared && slices.Contains(changed, name):
		case compared && slices.Contains(changed, name+deniedMark):
			own.pins |= pinUnknown // the session may not set this value on another connection
			continue
		case compared:
			// The setting still has its login value. Cache that value, so that later queries can omit the
			// slow comparison. Do not cache session_authorization, which is always queried together with
			// role.
			if name != sessionAuthorization {
				if own.ensureRare(); own.unchanged == nil {
					own.unchanged = make(map[string]string)
				}
				own.unchanged[name] = value
			}
			continue
		case known && was == value:
			continue
		case known:
			delete(own.unchanged, name)
			// The value differs from the cached login value. Query it again, and this time ask the server
			// whether the session changed it.
			own.querySettings(name)
			continue
		}
		if strings.Contains(name, ".") {
			own.noteCustom(s, []string{name})
		}
		own.addValue(s, name, value)
	}
	own.rekey()
	s.settings = own.key
}

// addValue records the value that a state query returned for a setting.
func (own *settings) addValue(s *server, name, value string) {
	sql, ok := own.setConfigSQL(name, value)
	if !ok {
		own.pins |= pinUnknown
		return
	}
	e := setting{kind: lb.EffectSet, names: []string{name}, sql: sql}
	if own.changesTxDefaults(e) {
		own.pins |= pinIsolation
	}
	if name != dateStyle && name != sessionAuthorization && !e.affectsLexing() {
		for i := range own.entries {
			if was := &own.entries[i]; was.sets(name) && len(was.names) == 1 {
				// Replace the entry in place instead of appending it. Otherwise it could follow a SET ROLE
				// entry, after which the session may lack the privilege to change the setting.
				*was = e
				return
			}
		}
	}
	if !own.add(e) {
		s.markDirty(connUnusable)
	}
}

// setConfigSQL returns the SQL that sets the named setting to value. It returns false if the value is not
// ASCII and the session's encodings are not known to preserve it.
func (own *settings) setConfigSQL(name, value string) (string, bool) {
	if !ascii(value) {
		client, server := own.reported.get("client_encoding"), own.reported.get("server_encoding")
		if client == nil || client.Value != "UTF8" || server != nil && server.Value == "SQL_ASCII" {
			return "", false
		}
	}
	return "SELECT pg_catalog.set_config(" + sqlquote.ASCIILiteral(name) + ", " + sqlquote.ASCIILiteral(value) + ", false)", true
}

func ascii(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return r >= utf8.RuneSelf })
}

// currentHeldPeriod implements Core.HeldPeriod.
func (own *settings) currentHeldPeriod() uint16 {
	if !own.pinned(pinHeld) {
		return 0
	}
	return uint16(own.heldPeriod) + 1
}
