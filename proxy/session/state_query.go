package session

import (
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/internal/sqlquote"
	"github.com/pgproxy/pgproxy/lb"
)

// Nobody loses. Some statements may change the session out of our sight (lb.Verdict, Asks). Then the
// server is asked once, after the transaction: for the session's pins, and for settings that the
// database's functions are known to change. Their values follow the session to other connections.

// stateQuery is what the server must be asked for when pinAsk is set.
type stateQuery struct {
	pins     bool     // for the session's pins
	changed  bool     // for the names of all settings that the session has changed
	settings []string // for the values of these settings
	inFlight int      // how many of them the query under way asks for
	compares bool     // it asks for the names, too, since they may have the login's values
}

// queryPins asks for the session's pins. The answer is in the words of AllPins.
const queryPins = "SELECT pg_catalog.concat_ws(' '" +
	", CASE WHEN EXISTS (SELECT FROM pg_catalog.pg_depend WHERE refclassid = 'pg_catalog.pg_namespace'::pg_catalog.regclass" +
	" AND refobjid = pg_catalog.pg_my_temp_schema()) THEN 'temporary' END" +
	", CASE WHEN EXISTS (SELECT FROM pg_catalog.pg_listening_channels()) THEN 'listen' END" +
	", CASE WHEN EXISTS (SELECT FROM pg_catalog.pg_cursors WHERE is_holdable) THEN 'cursor' END" +
	", CASE WHEN EXISTS (SELECT FROM pg_catalog.pg_locks WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid()) THEN 'lock' END)"

// queryChanged asks for the names of the settings that have another value than the login gives, without custom
// ones. Behind those that the session may not set itself stands refused.
const queryChanged = ", (SELECT pg_catalog.concat_ws(' '" +
	", CASE WHEN pg_catalog.pg_get_userbyid(usesysid) OPERATOR(pg_catalog.<>) SESSION_USER THEN 'session_authorization' END" +
	", CASE WHEN pg_catalog.current_setting('role') OPERATOR(pg_catalog.<>) 'none' THEN 'role' END" +
	", (SELECT pg_catalog.string_agg(pg_catalog.concat(pg_catalog.lower(name), CASE WHEN context OPERATOR(pg_catalog.=) 'superuser'" +
	" AND pg_catalog.current_setting('is_superuser') OPERATOR(pg_catalog.=) 'off' THEN '" + deniedMark + "' END), ' ') FROM pg_catalog.pg_settings" +
	" WHERE source OPERATOR(pg_catalog.=) 'session' AND setting OPERATOR(pg_catalog.<>) reset_val" + // some never equal it
	" AND name OPERATOR(pg_catalog.<>) 'exit_on_error'))" + // we set it ourselves, see failClosed
	" FROM pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid()))"

// refused marks a setting that a function with more rights has changed.
const deniedMark = "!"

// ask sends the query to the primary. pins is queryPins, as far as the session needs it.
func (own *settings) sendStateQuery(primary *server, pins string) {
	own.recheckPins = false
	sql := "SELECT ''"
	q := &own.query
	if q.pins || own.pins&(pinTemporary|pinListen|pinCursor|pinLock) != 0 {
		sql = pins
	}
	if len(q.settings) > 0 {
		q.inFlight, q.compares = len(q.settings), slices.ContainsFunc(q.settings, own.mustCompare)
	}
	if q.changed || q.compares {
		sql += queryChanged
	}
	for _, name := range q.settings {
		sql += ", pg_catalog.current_setting(" + sqlquote.ASCIILiteral(name) + ", true)"
	}
	primary.injectQuery(sql, purposeState)
}

// stateAnswered handles the row that answers ask.
func (own *settings) handleStateRow(primary *server, body []byte) {
	columns, ok := pgwire.ReadDataRow(body)
	q := own.query
	names := q.settings[:q.inFlight]
	first := 1
	if q.changed || q.compares {
		first = 2
	}
	if !ok || len(columns) != first+len(names) {
		return // the session keeps its connection and asks again
	}
	var changed []string
	if first == 2 {
		changed = strings.Fields(string(columns[1]))
	}
	words := strings.Fields(string(columns[0]))
	for _, p := range AllPins {
		switch {
		case slices.Contains(words, p.word):
			own.pins |= p.pin
		case p.word != "":
			own.pins &^= p.pin
		}
	}
	own.pins &^= pinNeedsQuery
	own.unknownChannels = own.unknownChannels || own.pinned(pinListen) && len(own.channels) == 0 // a function has listened
	if own.pinsBeforeTx&pinUnknown == 0 {                                                        // the answer is from before a transaction that has begun behind the query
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

// queryChangedValues has the server asked for the values of these settings, and of those that the
// session was known to have changed.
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

// mayBeUnchanged reports a setting that may still have the value of the session's login, as far as is
// known. Each connection has that value already, and often only a superuser may set it. The role is none,
// because an ALTER ROLE may have set another one for the login than queryChanged expects.
func (own *settings) mayBeUnchanged(name string) bool {
	return !strings.Contains(name, ".") && name != "role" && !own.has(name)
}

// mustCompare reports such a setting of which the login's value is not known. To ask for the names takes the server ten
// times as long as to ask for values.
func (own *settings) mustCompare(name string) bool {
	_, known := own.unchanged[name]
	return !known && own.mayBeUnchanged(name)
}

// remember notes the values that settings have on the primary. With compared, changed has the names that
// queryChanged gives.
func (own *settings) recordValues(s *server, names []string, values [][]byte, changed []string, compared bool) {
	if i := slices.Index(names, sessionAuthorization); i > 0 { // first, because it ends a SET ROLE
		names, values = slices.Clone(names), slices.Clone(values)
		names[0], names[i], values[0], values[i] = names[i], names[0], values[i], values[0]
	}
	for i, name := range names {
		value := string(values[i])
		if values[i] == nil || value == "" && strings.Contains(name, ".") && !own.has(name) {
			continue // it was never set
		}
		if name == minMessages {
			value = s.clientMinMessages(value)
		}
		was, known := own.unchanged[name]
		switch {
		case !own.mayBeUnchanged(name), compared && slices.Contains(changed, name):
		case compared && slices.Contains(changed, name+deniedMark):
			own.pins |= pinUnknown // no other connection can get it
			continue
		case compared:
			if name != sessionAuthorization { // with which the role is asked for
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
			own.querySettings(name) // and compare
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

// addValue notes the value of a setting that was changed in an unknown way.
func (own *settings) addValue(s *server, name, value string) {
	sql, ok := own.setConfigSQL(name, value)
	if !ok {
		own.pins |= pinUnknown
		return
	}
	e := setting{kind: lb.EffectSet, names: []string{name}, sql: sql}
	if name != dateStyle && name != sessionAuthorization && !e.affectsLexing() {
		for i := range own.entries {
			if was := &own.entries[i]; was.sets(name) && len(was.names) == 1 {
				*was = e // in its place the session may set it, which a SET ROLE behind it can end
				return
			}
		}
	}
	if !own.add(e) {
		s.markDirty(connUnusable)
	}
}

// setValue returns the text that gives a setting that value. It returns false if the text would depend
// on an encoding that is not known to be safe.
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
