package core

import (
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/pgproxy/pgproxy/lb"
)

// missing returns the session's settings that a connection still lacks. key identifies the settings that the
// connection has, in the order in which they were applied. It returns false if those are not a prefix of the
// session's settings, so that applying more settings is not enough.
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

// loginSettings returns the value of server.settings for a connection that has just logged in. opener is the
// application_name with which it logged in, which may be that of another client.
func (own *settings) loginSettings(opener string) string {
	if own.appNameSQL == "" {
		return ""
	}
	return setAppNameSQL(opener)
}

// apply sends the queries that give a connection the session's settings.
func (own *settings) apply(s *server) {
	if s.settings == own.key && !slices.ContainsFunc(own.custom, s.lacksCustom) {
		return
	}
	more, ok := own.missing(s.settings)
	switch {
	case ok:
	case s.settings == own.loginSettings(s.loginAppName):
		// The connection has only the application_name of the client that opened it, so no reset is needed.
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
			// RESET defines the setting with an empty value, unless an extension provides a default. An error
			// here is harmless.
			s.injectQuery("RESET "+quoteSetting(name), purposeNone)
		}
	}
	for i := range more {
		// The server rejects temp_buffers if another session has used temporary tables on the connection.
		// That must not end the session.
		if more[i].sets("temp_buffers") && !own.pinned(pinDeferred) {
			s.injectQuery(more[i].sql, purposeNone)
			continue
		}
		s.applySetting(more[i].sql)
	}
	s.settings = own.key
	s.markDirty(connResettable)
}

// lacksCustom reports whether the custom setting (one with a dot in its name) has yet to be defined on this
// connection.
func (s *server) lacksCustom(name string) bool { return !s.custom[name] }

// defineCustom records that the custom setting exists on this connection.
func (s *server) defineCustom(name string) {
	if s.custom == nil {
		s.custom = make(map[string]bool)
	}
	s.custom[name] = true
}

// applySetting sends SQL that changes a setting. If it fails on a standby, the following batch goes to the
// primary. If it fails on the primary, the connection is terminated, and setupFailed decides whether the
// session continues.
func (s *server) applySetting(text string) {
	sql := text
	if s.slot == Primary {
		sql = failClosed + sql
	}
	s.sendSetup(sql, purposeSetting)
	s.noteMinMessages([]byte(text))
	s.responses[len(s.responses)-1].name = text
}

// dropSetting removes a custom setting that a connection rejected, and reports whether it did. PostgreSQL
// behaves the same way: it drops an invalid value when a library later defines the setting.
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
			// Clear the copy among the login settings too, so that the rejected value is not added back.
			e.sql = ""
		}
	}
	own.rekey()
	return true
}

// noteCustom records the custom settings (those with a dot in their name) that a statement mentions. It is
// called when the statement is sent. A session that mentions more than lb.MaxCustom of them is pinned to its
// connection.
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
