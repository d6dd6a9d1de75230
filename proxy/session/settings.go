package session

import (
	"bytes"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/internal/sqlquote"
	"github.com/pgproxy/pgproxy/lb"
)

// settings has what the client has set in its session, as statements that give a server connection the
// same settings after its login.
type settings struct {
	env     Env
	appName string // the client's application_name, where connections may have another one

	entries    []setting
	key        string // texts of the entries: connections with the same key have the same settings
	parseKey   string // texts of those entries that decide what texts mean
	appNameSQL string // text that sets the client's application_name; "": its connections have it from their login
	// login has settings that the session's login gave and later logins do not, because the role or the
	// database was altered. They hold where the client has set nothing.
	login []setting
	// uncommitted has what the open transaction has set. It counts when that commits.
	uncommitted       []setting
	listenCount       int32           // how many LISTEN and UNLISTEN the open transaction has run
	size              int             // of uncommitted, in bytes
	savepoints        []savepointMark // of the open transaction, oldest first
	pooled            bool            // connections go from one session to the next
	sharesListens     bool            // a connection of the driver listens for the session, see listen.go
	sharesParams      bool            // reported has the slice of Start, which other sessions use, too
	unknownSavepoints bool            // a savepoint was set whose name is not known
	resetsName        bool            // application_name was reset to that of the connection's login
	resetsLogin       bool            // a setting of login was reset to that of the connection's login
	failed            bool            // an error has come since the batch began
	unknownChannels   bool            // it may listen to channels that are not known
	needsOwnListen    bool            // its own connection is to listen to all channels, and does not yet

	pins         pin
	pinsBeforeTx pin  // the pins that a ROLLBACK of the open transaction would leave
	recheckPins  bool // a pin may have ended: ask the server

	reported      reportedParams
	*rareSettings // noRareSettings for most sessions
}

// rareSettings is what few sessions ever need. writeRare must be called before something is set.
type rareSettings struct {
	// custom are the custom settings ("a.b") that the session has named. A connection on which one was
	// set knows it until its end.
	custom       []string
	channels     []string          // that the session listens to, by its committed statements
	config       []byte            // the last row that set_config has returned
	query        stateQuery        // what the server must be asked for when pinAsk is set
	unchanged    map[string]string // settings that functions might have changed, with the login's values
	unclassified []unclassified    // see pinUnclassified
	// unclassifiedUntil ends that: it is the number of the attempt to read the catalog that began after the last of them ran.
	unclassifiedUntil uint64
	// reportedBefore are the reported parameters that the open transaction has changed, with their values from before it.
	reportedBefore []pgwire.Parameter
}

var noRareSettings = &rareSettings{}

func (own *settings) ensureRare() {
	if own.rareSettings == noRareSettings {
		own.rareSettings = &rareSettings{}
	}
}

// setting is one statement that sets something.
type setting struct {
	kind  lb.Effect // EffectSet, EffectResetAll, EffectDiscardAll, EffectListen or, for UNLISTEN, EffectUnpin
	names []string  // of an EffectSet, in lower case; the channel
	sql   string
}

// savepointMark is a savepoint of the open transaction.
type savepointMark struct {
	name string
	at   int // uncommitted[:at] were set before it
}

// hides reports that an earlier entry has no effect behind this one.
func (e *setting) overrides(earlier *setting) bool {
	switch e.kind {
	case lb.EffectDiscardAll:
		return true
	case lb.EffectResetAll: // it does not reset the role
		return !earlier.sets("role") && !earlier.sets(sessionAuthorization)
	}
	if earlier.sets(dateStyle) && e.sql != earlier.sql {
		return false
	}
	return !slices.ContainsFunc(earlier.names, func(name string) bool {
		return !e.sets(name) && !(name == "role" && e.sets(sessionAuthorization)) // which ends a SET ROLE
	})
}

// dateStyle is the setting of which a SET may replace only a part: its value is a style and an order,
// and "SET datestyle TO dmy" keeps the style.
const dateStyle = "datestyle"

// sessionAuthorization is the setting of which a change ends a SET ROLE.
const sessionAuthorization = "session_authorization"

func (e *setting) sets(name string) bool { return slices.Contains(e.names, name) }

// maxSettings bounds the size of the texts in bytes. A session with more is pinned.
const maxSettings = 64 << 10

// maxSettingNames bounds the number of settings in the entries, each of which add compares with a new one. A session with
// more is pinned.
const maxSettingNames = 256

// unknownSettings is the key of a connection whose settings no list of entries describes.
const unknownSettings = "\x01"

// keySeparator stands between the texts of a key. No text contains it.
const keySeparator = "\x00"

// add appends an entry and removes earlier ones that it hides. It returns false, and pins the session, if there is
// no room for the entry.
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
	for i := len(own.entries) - 2; i >= 0; i-- { // a setting that decides how texts are read stays for those that were read under it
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

// decides reports a setting on which the meaning of a text depends if that is not plain.
func (e *setting) affectsLexing() bool {
	return e.sets("client_encoding") || e.sets("standard_conforming_strings")
}

func (e *setting) plain() bool { return ascii(e.sql) && !strings.Contains(e.sql, `\`) }

// complete inserts the settings that hold where the client has set nothing.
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

// hasOwnName reports that application_name is the client's own, and not one that it has set since.
func (own *settings) hasStartupAppName() bool {
	return slices.ContainsFunc(own.entries, func(e setting) bool { return e.sets(applicationName) && e.sql == own.appNameSQL })
}

const applicationName = "application_name"

var nameOnly = []string{applicationName}

func (own *settings) nameEntry() setting {
	return setting{kind: lb.EffectSet, names: nameOnly, sql: own.appNameSQL}
}

// setName returns the text that sets application_name.
func setAppNameSQL(name string) string {
	return "SET application_name = " + sqlquote.ASCIILiteral(name)
}

// rekey renews key and meaning. It must be called after add.
func (own *settings) rekey() {
	var all, deciding []string
	for _, e := range own.entries {
		all = append(all, e.sql)
		if slices.ContainsFunc(e.names, lb.DecidesMeaning) {
			deciding = append(deciding, e.sql)
		}
	}
	own.key, own.parseKey = strings.Join(all, keySeparator), strings.Join(deciding, keySeparator)
}

// findSavepoint returns the index of the savepoint that a statement names, -1 if that cannot be told.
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

// rollback forgets what the open transaction has set.
func (own *settings) rollback() {
	clear(own.uncommitted)
	own.uncommitted, own.size, own.savepoints, own.unknownSavepoints, own.resetsName = own.uncommitted[:0], 0, own.savepoints[:0], false, false
	own.resetsLogin, own.listenCount = false, 0
}

// resetSettings undoes settings, as DISCARD ALL does, and nothing else.
const resetSettings = "RESET SESSION AUTHORIZATION; RESET ROLE; RESET ALL"

// quoteSetting quotes the parts of a custom setting's name as identifiers.
func quoteSetting(name string) string { return pgx.Identifier(strings.Split(name, ".")).Sanitize() }

// applyEffects notes what a successful statement has done to the session. prepared is the statement that has
// the text, or nil.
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
		x.statements.clear()
		s.deallocated("")
		s.residue, s.inherited = s.residue&^residueSequences, s.inherited&^residueSequences
	case v.Effects&lb.EffectResetAll != 0:
		x.settings.noteResetAll(s)
	case v.Effects&lb.EffectSetConfig != 0:
		x.settings.setByConfig(s, prepared, sql)
	case v.Effects&lb.EffectSet != 0 && v.Setting != "":
		x.settings.noteSet(s, []string{v.Setting}, string(sql), v.Effects&lb.EffectToDefault != 0)
	case v.Effects&lb.EffectSet != 0:
		x.settings.noteSet(s, v.Settings, string(sql), false)
	case v.Effects&lb.EffectPrepare != 0:
		st := &statement{name: v.Name, version: x.statements.nextVersion(), verdict: v}
		if x.statements.hasRoom(len(sql)) {
			st.sql = bytes.Clone(sql)
		}
		x.statements.set(v.Name, st)
		s.undoVersions()
		s.setVersion(v.Name, st.version)
		s.redoVersions()
		x.preparer(slot).describePrepared(st)
	case v.Effects&lb.EffectDeallocate != 0 && v.Name != "":
		x.statements.set(v.Name, nil)
		s.deallocated(v.Name)
	case v.Effects&lb.EffectDeallocate != 0:
		x.statements.clear()
		s.deallocated("")
	}
	if v.Effects&lb.EffectDDL != 0 {
		x.env.CatalogChanged(sql)
	}
}

// restoreLogin notes settings of the session's login that a connection has not got from its own.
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
	if own.appNameSQL != "" && len(own.entries) > 0 && own.entries[0].sql == own.appNameSQL { // so that it stays the first
		own.entries = own.entries[1:]
	}
	own.addLoginSettings()
	own.rekey()
}

// ended follows the ends of transactions and their savepoints by command tags. ReadyForQuery
// is not enough: a batch may have several transactions, and it does not tell of AND CHAIN. It returns true for a commit.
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
	case "ROLLBACK": // ROLLBACK TO has the same tag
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

// commit makes what a transaction or batch has set on that connection the session's own, unless it has failed. It returns what
// the client must be told.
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
				s.markDirty(connUnusable) // the key does not tell of the setting
			}
		}
		own.rekey()
		switch {
		case own.resetsName && own.hasStartupAppName(): // the connection has the name of its login again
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

// applySteps notes what the statements of a text have done one after the other. All of them have succeeded.
func (own *settings) applySteps(s *server, sql []byte) {
	decided := false // an earlier one may have changed how texts are read, but not this text
	for _, step := range lb.Steps(sql) {
		e := setting{names: step.Settings, sql: string(step.SQL)}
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

// noteDiscardAll notes a successful DISCARD ALL.
func (own *settings) noteDiscardAll(s *server) {
	if own.pins = 0; len(own.unclassified) > 0 {
		own.unclassified = nil
	}
	own.predictPinsInFlight(s)
	own.resetsName = own.appNameSQL != ""
	own.setAtCommit(s, setting{kind: lb.EffectDiscardAll})
}

// noteResetAll notes a successful RESET ALL.
func (own *settings) noteResetAll(s *server) {
	own.resetsName = own.appNameSQL != ""
	own.pins &^= pinIsolation
	own.setAtCommit(s, setting{kind: lb.EffectResetAll})
}

// setByConfig notes what a SELECT of set_config has set beyond its transaction. The row tells the new
// values. If it cannot be read the server is asked for them.
func (own *settings) setByConfig(s *server, st *statement, sql []byte) {
	row := own.config
	if row == nil {
		return // the row came with an earlier part of the portal
	}
	own.config = nil
	changes, ok := st.setConfig(own.env, sql)
	if !ok {
		return
	}
	values, ok := pgwire.ReadDataRow(row)
	for i, change := range changes {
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

// loginText returns the text that gives a setting the value of the session's login. It returns nothing if each
// login gives that.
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

// noteSet notes a successful SET or, toDefault, a successful RESET of one setting.
func (own *settings) noteSet(s *server, names []string, sql string, toDefault bool) {
	if len(names) > maxSettingNames {
		own.pins |= pinUnknown
		s.markDirty(connUnusable)
		return
	}
	for _, name := range names {
		switch name {
		case "default_transaction_isolation", "default_transaction_read_only", "default_transaction_deferrable",
			"transaction_isolation", "transaction_read_only", "transaction_deferrable":
			own.pins |= pinIsolation
		case "search_path":
			if mayNameTemp([]byte(sql)) {
				own.pins |= pinUnknown
			}
		case "idle_session_timeout": // it would end the connection while that waits in the pool
			own.pins |= pinUnknown
		case "temp_buffers":
			if own.pooled { // another connection, on which temporary tables were used, would refuse it
				own.pins |= pinUnknown
			}
		}
	}
	if toDefault {
		if text := own.loginText(names[0]); text != "" {
			sql = text
		}
	}
	own.setAtCommit(s, setting{kind: lb.EffectSet, names: names, sql: sql})
}

// setAtCommit adds a setting to those of the open transaction on that connection.
func (own *settings) setAtCommit(s *server, e setting) {
	own.resetsLogin = own.resetsLogin || e.kind != lb.EffectSet && len(own.login) > 0
	if own.size += max(len(e.sql), len("RESET ALL")); len(own.key)+own.size > maxSettings {
		own.pins |= pinUnknown
		s.markDirty(connUnusable) // the key does not tell of the setting
		return
	}
	own.uncommitted = append(own.uncommitted, e)
}

// begin notes how the session begins.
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

// between returns the key of those settings that decide what texts mean, as the session has them between its transactions.
func (own *settings) sessionParseKey() string { return own.parseKey }

// noteError notes that the transaction has failed, or that it may begin again.
func (own *settings) noteError(failed bool) { own.failed = failed }

// noteConfig notes a row that set_config has returned.
func (own *settings) noteConfig(row []byte) {
	own.ensureRare()
	own.config = bytes.Clone(row)
}

// encoding returns the client's.
func (own *settings) encoding() string { return own.reported.value("client_encoding") }
