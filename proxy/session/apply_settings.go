package session

import (
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/pgproxy/pgproxy/lb"
)

// missing returns the entries that a connection with that key lacks. It returns false if the connection
// has others, too.
func (own *settings) missing(key string) ([]setting, bool) {
	switch {
	case key == "":
		return own.entries, true
	case key == own.key:
		return nil, true
	case strings.HasPrefix(own.key, key+keySeparator):
		return own.entries[strings.Count(key, keySeparator)+1:], true
	}
	return nil, false
}

// loginSettings returns the key of a connection as it is after a login with that application_name.
func (own *settings) loginSettings(opener string) string {
	if own.appNameSQL == "" {
		return ""
	}
	return setAppNameSQL(opener)
}

// apply gives a connection the session's settings.
func (own *settings) apply(s *server) {
	if s.settings == own.key && !slices.ContainsFunc(own.custom, s.lacksCustom) {
		return
	}
	more, ok := own.missing(s.settings)
	switch {
	case ok:
	case s.settings == own.loginSettings(s.loginAppName): // of its settings only the name is another client's
		more = own.entries
	default:
		s.applySetting(resetSettings)
		s.noteMinMessages(nil)
		more = own.entries
	}
	for _, name := range own.custom {
		if !s.lacksCustom(name) {
			continue
		}
		s.defineCustom(name)
		if !slices.ContainsFunc(more, func(e setting) bool { return e.sets(name) }) {
			// The setting gets the value of a RESET, which is empty unless an extension has defined it.
			// An error does not matter.
			s.injectQuery("RESET "+quoteSetting(name), purposeNone)
		}
	}
	for i := range more {
		if more[i].sets("temp_buffers") { // refused where others have used temporary tables, and no reason to end the session
			s.injectQuery(more[i].sql, purposeNone)
			continue
		}
		s.applySetting(more[i].sql)
	}
	s.settings = own.key
	s.markDirty(connResettable)
}

// lacks reports that no session has named that custom setting on the connection.
func (s *server) lacksCustom(name string) bool { return !s.custom[name] }

// define notes that the connection knows a custom setting.
func (s *server) defineCustom(name string) {
	if s.custom == nil {
		s.custom = make(map[string]bool)
	}
	s.custom[name] = true
}

// applySetting sends a text that sets something. If that fails on a standby the batch behind it goes to
// the primary. If it fails on the primary the connection ends, and the session with it unless dropSetting helps.
func (s *server) applySetting(text string) {
	sql := text
	if s.slot == Primary {
		sql = failClosed + sql
	}
	s.sendSetup(sql, purposeSetting)
	s.noteMinMessages([]byte(text))
	s.responses[len(s.responses)-1].name = text
}

// dropSetting forgets a custom setting that a connection has refused, and returns true if the text was one.
// PostgreSQL does so, too: a library may define the setting only after a session has set it.
func (own *settings) dropSetting(text, code string) bool {
	switch code {
	case pgerrcode.InvalidName, pgerrcode.InvalidParameterValue, pgerrcode.InsufficientPrivilege, pgerrcode.UndefinedObject, pgerrcode.CantChangeRuntimeParam:
	default:
		return false
	}
	i := slices.IndexFunc(own.entries, func(e setting) bool {
		return e.sql == text && e.kind == lb.EffectSet && !slices.ContainsFunc(e.names, func(name string) bool { return !strings.Contains(name, ".") })
	})
	if i < 0 {
		return false
	}
	own.entries = slices.Delete(own.entries, i, i+1)
	for i := range own.login {
		if e := &own.login[i]; e.sql == text {
			e.sql = "" // nor is it tried again
		}
	}
	own.rekey()
	return true
}

// noteCustom is called when a statement is sent that names custom settings. A session with more than lb.MaxCustom of them
// is pinned.
func (own *settings) noteCustom(s *server, names []string) {
	for _, name := range names {
		if !slices.Contains(own.custom, name) {
			if len(own.custom) == lb.MaxCustom {
				own.pins |= pinUnknown
				s.markDirty(connUnusable)
				return
			}
			own.ensureRare()
			own.custom = append(own.custom, name)
		}
		s.defineCustom(name)
	}
}
