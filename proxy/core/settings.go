package core

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/lb"
)

// settings tracks the settings that the client has changed, as a list of statements that reproduce them on a
// newly opened connection. It also holds the session's pins, LISTEN channels and reported parameters.
type settings struct {
	env     Env
	appName string // the client's application_name, if connections may log in with another one

	entries []setting
	// key is the SQL of all entries, joined. Two equal keys stand for the same settings.
	key string
	// parseKey is the joined SQL of the entries that affect how statements are parsed, such as search_path.
	parseKey   string
	appNameSQL string // SQL that sets appName; "" if connections already log in with that name
	// login holds settings that the session got at login but newer connections do not get, because ALTER ROLE
	// or ALTER DATABASE ran in between. The core applies each one to the session's connections, unless the
	// client has set the same parameter.
	login []setting
	// uncommitted holds the changes made by the open transaction. They take effect when it commits.
	uncommitted []setting
	// onlyPrecaution is true if no statement behind pinUndecided is expected to have left state (precaution.go).
	onlyPrecaution    bool
	listenCount       int32           // number of LISTEN and UNLISTEN statements in the open transaction
	size              int             // size of uncommitted, in bytes
	savepoints        []savepointMark // savepoints of the open transaction, oldest first
	pooled            bool            // the session is in transaction mode
	sharesListens     bool            // the shared LISTEN connection serves the session; see listen.go
	sharesParams      bool            // reported.params is shared with other sessions; copy it before writing
	unknownSavepoints bool            // the transaction has a savepoint whose name is unknown
	// resetsName is true if the open transaction reset application_name. The connection then reverts to the
	// name with which it logged in, which may be another client's.
	resetsName bool
	// resetsLogin is true if the open transaction reset one of the settings in the login field. The
	// connection may then have a different value than the session had at login.
	resetsLogin     bool
	failed          bool // the current batch has returned an error
	unknownChannels bool // the session may be listening on channels with unknown names
	// needsOwnListen is true if the core has yet to run LISTEN for the session's channels on the session's
	// own primary connection.
	needsOwnListen bool
	txChanges      bool // see hasUncommitted

	pins         pin
	pinsBeforeTx pin // pins that would remain after a ROLLBACK of the open transaction
	// recheckPins is true if the server must be asked whether the session still has the state that pins it to
	// its connection, such as a temporary table.
	recheckPins bool
	heldPeriod  uint8 // incremented when the server reports no advisory lock and no WITH HOLD cursor

	reported reportedParams
	// rareSettings points to the shared, read-only noRareSettings until ensureRare allocates a private copy.
	*rareSettings
}

// rareSettings holds the fields of settings that few sessions need. Call ensureRare before writing to them.
type rareSettings struct {
	// custom lists the custom settings (such as "a.b") that the session has named. After one is set on a
	// connection, it stays defined until the connection closes.
	custom   []string
	channels []string // channels from the session's committed LISTEN statements
	config   []byte   // last DataRow returned by a set_config query
	plan     []byte   // cached result of planKey; nil if it must be computed
	// query describes what the next internal query for the session's state must fetch.
	query  stateQuery
	counts pinCounts
	// unchanged caches the values of settings that the server reported as unchanged since login.
	unchanged map[string]string
	// unclassified holds the statements that called unknown functions. They are classified again after the
	// catalog has been reloaded.
	unclassified []unclassified
	// unclassifiedUntil is the count of catalog reads (Env.CatalogReads) at which the core stops waiting for
	// the catalog to classify the statements in unclassified. By then, at least one read has started after
	// the last of those statements ran.
	unclassifiedUntil uint64
	// reportedBefore holds the previous values of the parameters that the open transaction has changed and
	// that were reported to the client in ParameterStatus messages. They are restored if the transaction is
	// lost.
	reportedBefore []pgwire.Parameter
	// resetParams holds the values to which RESET ALL returns the reported parameters. It is nil until one of them has
	// changed, and must not be modified.
	resetParams []pgwire.Parameter
	// unreported lists the reported parameters that a deferred setting may have changed (deferred_settings.go).
	unreported []string
	hasCustom  bool // one of the entries sets a custom setting
}

var noRareSettings = &rareSettings{}

func (own *settings) ensureRare() {
	if own.rareSettings == noRareSettings {
		own.rareSettings = &rareSettings{}
	}
}

// setting is one statement that changes settings or LISTEN channels.
type setting struct {
	kind      lb.Effect // EffectSet, EffectResetAll, EffectDiscardAll, EffectListen, or EffectUnpin for UNLISTEN
	names     []string  // lowercase setting names for EffectSet; the channel for LISTEN and UNLISTEN
	sql       string
	toDefault bool // the statement restores a default, which may differ between servers
}

// settingSQL returns the text under which a SET is recorded. It omits comments, so that they do not make equal
// settings look different.
func settingSQL(sql []byte) string { return string(bytes.Trim(lb.WithoutComments(sql), " ")) }

// savepointMark is a savepoint of the open transaction.
type savepointMark struct {
	name string
	at   int // number of uncommitted changes that precede the savepoint
}

// overrides reports whether e completely replaces the effect of an earlier entry.
func (e *setting) overrides(earlier *setting) bool {
	switch e.kind {
	case lb.EffectDiscardAll:
		return true
	case lb.EffectResetAll: // RESET ALL does not reset the role or session authorization
		return !earlier.sets("role") && !earlier.sets(sessionAuthorization)
	}
	if earlier.sets(dateStyle) && e.sql != earlier.sql {
		return false
	}
	return !slices.ContainsFunc(earlier.names, func(name string) bool {
		// changing session_authorization also resets the role
		return !e.sets(name) && !(name == "role" && e.sets(sessionAuthorization))
	})
}

// dateStyle names a setting that SET can change in part. Its value consists of a style and a field order, and
// "SET datestyle TO dmy" keeps the style.
const dateStyle = "datestyle"

// sessionAuthorization names a setting that also resets the role when it changes.
const sessionAuthorization = "session_authorization"

func (e *setting) sets(name string) bool { return slices.Contains(e.names, name) }

func (e *setting) setsCustom() bool {
	return slices.ContainsFunc(e.names, func(name string) bool { return strings.Contains(name, ".") })
}

// maxSettings limits the total size of the SQL for a session's settings, in bytes. A session that exceeds it
// is pinned.
const maxSettings = 64 << 10

// maxSettingNames limits the number of setting names that a session tracks, because each new setting is
// compared with all earlier ones. A session that exceeds the limit is pinned to its connection.
const maxSettingNames = 256

// unknownSettings is the value of server.settings, or of a parse key, when the settings are unknown. It never
// equals the key of a session's settings.
const unknownSettings = "\x01"

// keySeparator separates the SQL statements that make up a settings key. SQL text cannot contain a zero byte.
const keySeparator = "\x00"

// add appends an entry and removes the earlier entries that it overrides. If the entry would exceed
// maxSettingNames, add pins the session and returns false.
func (own *settings) add(e setting) bool {
	names := len(e.names)
	for i := range own.entries {
		names += len(own.entries[i].names)
	}
	if e.kind == lb.EffectSet && names > maxSettingNames {
		own.pins |= pinUnknown
		return false
	}
	own.entries = slices.DeleteFunc(own.entries, func(earlier setting) bool {
		return e.overrides(&earlier) && (e.kind != lb.EffectSet || !earlier.affectsLexing())
	})
	if e.kind == lb.EffectSet {
		own.entries = append(own.entries, e)
	}
	// Settings such as client_encoding change how the server reads the SQL of later entries. Remove the entry
	// for such a setting only if a later entry replaces it and the entries in between cannot be affected,
	// because they contain no backslash or non-ASCII character.
	for i := len(own.entries) - 2; i >= 0; i-- {
		if e := &own.entries[i]; e.affectsLexing() {
			behind := own.entries[i+1:]
			next := slices.IndexFunc(behind, func(later setting) bool { return later.overrides(e) })
			if next >= 0 && !slices.ContainsFunc(behind[:next], func(between setting) bool { return !between.plain() }) {
				own.entries = slices.Delete(own.entries, i, i+1)
			}
		}
	}
	own.addLoginSettings()
	return true
}

// affectsLexing reports whether the entry changes how the server reads SQL that contains backslashes or
// non-ASCII characters.
func (e *setting) affectsLexing() bool {
	return e.sets("client_encoding") || e.sets("standard_conforming_strings")
}

func (e *setting) plain() bool { return ascii(e.sql) && !strings.Contains(e.sql, `\`) }

// addLoginSettings makes the entries start with the client's startup application_name and with the login
// settings that newer connections lack. It skips any parameter that already has an entry.
func (own *settings) addLoginSettings() {
	for _, e := range own.login {
		if e.sql != "" && !own.has(e.names[0]) {
			own.entries = slices.Insert(own.entries, 0, e)
		}
	}
	if own.appNameSQL != "" && !own.has(applicationName) {
		own.entries = slices.Insert(own.entries, 0, own.nameEntry())
	}
}

func (own *settings) has(name string) bool {
	return slices.ContainsFunc(own.entries, func(e setting) bool { return e.sets(name) })
}

// hasRole reports whether the session may have changed its role.
func (own *settings) hasRole() bool { return own.has("role") || own.has(sessionAuthorization) }

// hasValue reports whether the session has given the named setting a value that applies on every connection.
func (own *settings) hasValue(name string) bool {
	for i := len(own.entries) - 1; i >= 0; i-- {
		if e := &own.entries[i]; e.sets(name) {
			return !e.toDefault
		}
	}
	return false
}

// hasStartupAppName reports whether the session's application_name is still the one from the client's startup
// message.
func (own *settings) hasStartupAppName() bool {
	return slices.ContainsFunc(own.entries, func(e setting) bool { return e.sets(applicationName) && e.sql == own.appNameSQL })
}

const applicationName = "application_name"

var nameOnly = []string{applicationName}

func (own *settings) nameEntry() setting {
	return setting{kind: lb.EffectSet, names: nameOnly, sql: own.appNameSQL}
}

// setAppNameSQL returns the SQL that sets application_name to name.
func setAppNameSQL(name string) string {
	return "SET application_name = " + sqlquote.ASCIILiteral(name)
}

// rekey recomputes the strings that identify the session's settings (key and parseKey). It must be called
// after the entries change.
func (own *settings) rekey() {
	var all, deciding []string
	custom := false
	for _, e := range own.entries {
		custom = custom || e.setsCustom()
		all = append(all, e.sql)
		if slices.ContainsFunc(e.names, lb.DecidesMeaning) {
			deciding = append(deciding, e.sql)
		}
	}
	own.key, own.parseKey = strings.Join(all, keySeparator), strings.Join(deciding, keySeparator)
	if own.plan != nil {
		own.plan = nil
	}
	if custom != own.hasCustom {
		own.ensureRare()
		own.hasCustom = custom
	}
}

// hasTenant reports whether the session has set a custom setting, which may name a tenant.
func (own *settings) hasTenant() bool { return own.hasCustom }

// planKey returns the joined SQL of the settings that may affect how a statement is parsed or planned. These are
// all but application_name and the custom settings, which a plan does not contain. The result is never modified.
func (own *settings) planKey() []byte {
	if own.plan == nil && own.key != own.appNameSQL {
		own.ensureRare()
		own.plan = []byte{}
		for _, e := range own.entries {
			if slices.ContainsFunc(e.names, func(name string) bool { return name != applicationName && !strings.Contains(name, ".") }) {
				own.plan = append(append(own.plan, e.sql...), keySeparator...)
			}
		}
	}
	return own.plan
}

// tenantKey returns the joined SQL of the session's custom settings if a statement with the verdict v may read them, and
// "" otherwise. Sessions with different keys must not share the statement, because they would share its plan.
func (own *settings) tenantKey(v *lb.Verdict) string {
	if !v.ReadsSetting && !v.Unknown {
		return ""
	}
	var custom []string
	for _, e := range own.entries {
		if e.setsCustom() {
			custom = append(custom, e.sql)
		}
	}
	return strings.Join(custom, keySeparator)
}

// findSavepoint returns the index of the savepoint that a statement names, or -1 if it cannot be determined.
func (own *settings) findSavepoint(v *lb.Verdict, what lb.Savepoint) int {
	if v == nil || v.Savepoint != what || own.unknownSavepoints {
		return -1
	}
	for i := len(own.savepoints) - 1; i >= 0; i-- {
		if own.savepoints[i].name == v.Name {
			return i
		}
	}
	return -1
}

// hasUncommitted reports whether the open transaction, which may be an implicit one, may have changed the session.
func (own *settings) hasUncommitted() bool { return own.txChanges }

// noteRun records that a statement of the query string with the verdict v has run.
func (own *settings) noteRun(v *lb.Verdict) {
	if v != nil && (v.Effects != 0 || v.Asks) {
		own.txChanges = own.txChanges || own.changedBy(v)
	}
}

// rollback discards the uncommitted changes and savepoints of the open transaction.
func (own *settings) rollback() {
	clear(own.uncommitted)
	own.uncommitted, own.size, own.savepoints, own.unknownSavepoints, own.resetsName = own.uncommitted[:0], 0, own.savepoints[:0], false, false
	own.resetsLogin, own.listenCount, own.txChanges = false, 0, false
}

// resetSettings resets all settings as DISCARD ALL does, without discarding any other state.
const resetSettings = "RESET SESSION AUTHORIZATION; RESET ROLE; RESET ALL"

// quoteSetting quotes each dot-separated part of a custom setting's name as an identifier.
func quoteSetting(name string) string { return pgx.Identifier(strings.Split(name, ".")).Sanitize() }

// applyEffects records the effects of a successful statement on the session's settings and prepared
// statements. prepared is the prepared statement for sql, or nil.
func (x *exchange) applyEffects(slot Slot, v *lb.Verdict, prepared *statement, sql []byte) {
	if v.Effects == 0 {
		return
	}
	s := x.server[slot]
	switch {
	case v.Effects&lb.EffectUnknownInSession != 0:
	case v.Steps:
		x.settings.applySteps(s, sql)
	case v.Effects&lb.EffectDiscardAll != 0:
		x.settings.noteDiscardAll(s)
		x.dropStatement(s, "")
		s.residue, s.inherited = s.residue&^residueSequences, s.inherited&^residueSequences
	case v.Effects&lb.EffectResetAll != 0:
		x.settings.noteResetAll(s)
	case v.Effects&lb.EffectSetConfig != 0:
		x.settings.setByConfig(s, prepared, sql)
	case v.Effects&lb.EffectSet != 0 && v.Setting != "":
		x.settings.noteSet(s, []string{v.Setting}, settingSQL(sql), v.Effects&lb.EffectToDefault != 0)
	case v.Effects&lb.EffectSet != 0:
		x.settings.noteSet(s, v.Settings, settingSQL(sql), false)
	case v.Effects&lb.EffectPrepare != 0:
		st := &statement{name: v.Name, version: x.statements.nextVersion(), verdict: v}
		if x.statements.hasRoom(len(sql)) {
			st.sql = bytes.Clone(sql)
		}
		x.addStatement(s, st)
		x.preparer(slot).describePrepared(st)
	case v.Effects&lb.EffectDeallocate != 0:
		x.dropStatement(s, v.Name)
	}
	if v.Effects&lb.EffectDDL != 0 {
		x.env.CatalogChanged(sql)
	}
}

// restoreLogin records the settings that the session got at login and that a newly attached connection lacks,
// so that the core applies them to the connection.
func (own *settings) restoreLogin(lacking []Setting) {
	for _, s := range lacking {
		name := strings.ToLower(s.Name)
		if slices.ContainsFunc(own.login, func(e setting) bool { return e.sets(name) }) {
			continue
		}
		if sql, ok := own.setConfigSQL(name, s.Value); ok {
			own.login = append(own.login, setting{kind: lb.EffectSet, names: []string{name}, sql: sql})
		}
	}
	// Remove the application_name entry, so that addLoginSettings puts it back in front of the new entries.
	if own.appNameSQL != "" && len(own.entries) > 0 && own.entries[0].sql == own.appNameSQL {
		own.entries = own.entries[1:]
	}
	own.addLoginSettings()
	own.rekey()
}

// trackTxCommand follows commits, rollbacks and savepoints by their command tags, and returns true for a
// commit. ReadyForQuery is not sufficient, because a batch may contain several transactions and the status
// does not reveal AND CHAIN.
func (own *settings) trackTxCommand(v *lb.Verdict, tag []byte) (commits bool) {
	savepoint := lb.NoSavepoint
	if v != nil {
		savepoint = v.Savepoint
	}
	switch string(tag) {
	case "SAVEPOINT":
		if savepoint == lb.SavepointSet {
			own.savepoints = append(own.savepoints, savepointMark{name: v.Name, at: len(own.uncommitted)})
		} else {
			own.unknownSavepoints = true
		}
	case "RELEASE":
		if i := own.findSavepoint(v, lb.SavepointRelease); i >= 0 {
			own.savepoints = own.savepoints[:i]
		}
	case "COMMIT":
		return true
	case "ROLLBACK": // ROLLBACK TO SAVEPOINT has the same tag
		switch {
		case v != nil && v.Effects&(lb.EffectEnd|lb.EffectSavepoint) == lb.EffectEnd:
			own.rollback()
		case v != nil && v.Effects&lb.EffectEnd == 0 && v.Effects&lb.EffectSavepoint == 0:
		default:
			if i := own.findSavepoint(v, lb.SavepointRollback); i >= 0 {
				own.uncommitted = own.uncommitted[:own.savepoints[i].at]
				own.savepoints = own.savepoints[:i+1]
			} else if len(own.uncommitted) > 0 {
				own.pins |= pinUnknown
			}
		}
	}
	return false
}

// commit makes the uncommitted changes from connection s permanent for the session, unless the batch has
// failed. It returns any ParameterStatus message that the client must receive.
func (own *settings) commit(s *server) (messages []byte) {
	if len(own.uncommitted) > 0 && !own.failed {
		if own.unknownSavepoints {
			own.pins |= pinUnknown
		}
		same := s.settings == own.key
		for _, e := range own.uncommitted {
			if e.kind == lb.EffectListen || len(own.channels) > 0 && (e.kind == lb.EffectUnpin || e.kind == lb.EffectDiscardAll) {
				own.ensureRare()
				own.channels = e.appliedTo(own.channels)
			}
			if e.kind != lb.EffectListen && e.kind != lb.EffectUnpin && !own.add(e) {
				// The setting is not tracked, so no other session may use this connection.
				s.markDirty(connUnusable)
			}
		}
		own.rekey()
		own.recheckTxDefaults()
		switch {
		case own.resetsName && own.hasStartupAppName():
			// RESET gave the connection its own login name instead of this client's application_name
			s.settings = unknownSettings
			messages = own.reportAppName()
		case own.resetsLogin:
			s.settings = unknownSettings
		case same:
			s.settings = own.key
		}
	}
	own.rollback()
	return messages
}

// applySteps records, in order, the effects of the statements in a multi-statement query that succeeded.
func (own *settings) applySteps(s *server, sql []byte) {
	// decided becomes true after a statement that may change how SQL text is read, such as SET
	// client_encoding. The server had already parsed this whole query, so the change did not affect it. But
	// the core repeats the statements one by one on other connections, where a later one could be read
	// differently. The session is pinned in that case.
	decided := false
	for _, step := range lb.Steps(sql) {
		e := setting{names: step.Settings, sql: settingSQL(step.SQL)}
		if decided && !e.plain() {
			own.pins |= pinUnknown
		}
		decided = decided || e.affectsLexing() || step.Effects&lb.EffectResetAll != 0
		switch {
		case step.Effects&lb.EffectResetAll != 0:
			own.noteResetAll(s)
		case step.Effects&lb.EffectSet != 0:
			own.noteSet(s, e.names, e.sql, step.Effects&lb.EffectToDefault != 0)
		default:
			own.addListen(step.Effects, step.Name)
		}
	}
}

// noteDiscardAll records a successful DISCARD ALL.
func (own *settings) noteDiscardAll(s *server) {
	if own.pins = 0; len(own.unclassified) > 0 {
		own.unclassified = nil
	}
	own.predictPinsInFlight(s)
	own.resetsName = own.appNameSQL != ""
	own.setAtCommit(s, setting{kind: lb.EffectDiscardAll})
}

// noteResetAll records a successful RESET ALL.
func (own *settings) noteResetAll(s *server) {
	own.resetsName = own.appNameSQL != ""
	own.setAtCommit(s, setting{kind: lb.EffectResetAll})
}

// setByConfig records the session-level settings that a SELECT of set_config changed. It takes the new values
// from the result row. If the row does not give them, the core asks the server for the values after the
// transaction.
func (own *settings) setByConfig(s *server, st *statement, sql []byte) {
	row := own.config
	if row == nil {
		return // no new row: an earlier Execute of the portal has already returned and recorded it
	}
	own.config = nil
	changes, ok := st.setConfig(own.env, sql)
	if !ok {
		own.txChanges = true
		return
	}
	values, ok := pgwire.ReadDataRow(row)
	for i, change := range changes {
		own.txChanges = own.txChanges || !change.Local
		switch {
		case change.Local:
			continue
		case !ok || len(values) != len(changes) || change.Cast:
			own.querySettings(change.Name)
			continue
		}
		text, ok := own.setConfigSQL(change.Name, string(values[i]))
		if !ok {
			own.pins |= pinUnknown
			return
		}
		own.noteSet(s, []string{change.Name}, text, false)
	}
}

// loginText returns the SQL that restores the value that a setting had at the session's login. It returns ""
// if RESET gives that value on every connection. Otherwise it also records that the open transaction has
// reset such a setting.
func (own *settings) loginText(name string) string {
	if name == applicationName && own.appNameSQL != "" {
		own.resetsName = true
		return own.appNameSQL
	}
	if i := slices.IndexFunc(own.login, func(e setting) bool { return e.sets(name) }); i >= 0 {
		own.resetsLogin = true
		return own.login[i].sql
	}
	return ""
}

// noteSet records a successful SET. If toDefault is true, the statement reset one setting to its default.
func (own *settings) noteSet(s *server, names []string, sql string, toDefault bool) {
	if len(names) > maxSettingNames {
		own.pins |= pinUnknown
		s.markDirty(connUnusable)
		return
	}
	for _, name := range names {
		switch name {
		case "search_path":
			if mayNameTemp([]byte(sql)) {
				own.pins |= pinUnknown
			}
		case "idle_session_timeout":
			// pin the session: the timeout would close the connection while it is idle in the pool
			own.pins |= pinUnknown
		case "temp_buffers":
			// pin the session: another connection would reject the setting if it has used temporary tables
			if own.pooled {
				own.pins |= pinUnknown
			}
		}
	}
	if toDefault {
		if text := own.loginText(names[0]); text != "" {
			sql = text
		}
	}
	e := setting{kind: lb.EffectSet, names: names, sql: sql, toDefault: toDefault}
	if own.changesTxDefaults(e) {
		own.pins |= pinIsolation
	}
	own.setAtCommit(s, e)
}

// setAtCommit adds a change to the open transaction on s, to take effect at commit. It pins the session if
// the settings exceed maxSettings.
func (own *settings) setAtCommit(s *server, e setting) {
	own.resetsLogin = own.resetsLogin || e.kind != lb.EffectSet && len(own.login) > 0
	if own.size += max(len(e.sql), len("RESET ALL")); len(own.key)+own.size > maxSettings {
		own.pins |= pinUnknown
		// The setting is not tracked, so no other session may use this connection.
		s.markDirty(connUnusable)
		return
	}
	own.uncommitted = append(own.uncommitted, e)
}

// begin initializes the settings from the session's startup data.
func (own *settings) begin(s *Start) {
	own.pooled, own.sharesListens = s.Statements != nil, s.SharesListens
	own.reported, own.sharesParams = reportedParams{params: s.Params}, true
	if s.Renames {
		own.appName, own.appNameSQL = s.AppName, setAppNameSQL(s.AppName)
		own.entries, own.key = []setting{own.nameEntry()}, own.appNameSQL
		if own.reported.get(applicationName) != nil {
			own.reported.name = &pgwire.Parameter{Name: applicationName, Value: s.AppName}
		}
	}
}

// sessionParseKey returns a string that identifies the session's committed settings that affect parsing, such
// as search_path.
func (own *settings) sessionParseKey() string { return own.parseKey }

// noteError records whether the current batch has returned an error. The setting changes of a failed batch
// are not committed.
func (own *settings) noteError(failed bool) { own.failed = failed }

// noteConfig saves a row returned by set_config, from which the new values are taken when the statement
// completes.
func (own *settings) noteConfig(row []byte) {
	own.ensureRare()
	own.config = bytes.Clone(row)
}

// serverMajor returns the major version of PostgreSQL that the client was told, or 0 if it is unknown.
func (own *settings) serverMajor() (major int) {
	_, _ = fmt.Sscanf(own.reported.value("server_version"), "%d", &major)
	return major
}

// encoding returns the session's client_encoding.
func (own *settings) encoding() string { return own.reported.value("client_encoding") }
