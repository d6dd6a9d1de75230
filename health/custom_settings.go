package health

import (
	"slices"
	"strings"
	"sync/atomic"

	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
)

// maxWatchedSettings and maxSettingName limit the size of the probe query, because clients choose the names.
const (
	maxWatchedSettings = 256
	maxSettingName     = 128
)

// watchedSettings holds the custom settings whose defaults the probes examine. PostgreSQL does not list such settings,
// so the probes must know their names.
type watchedSettings struct{ names atomic.Pointer[[]string] }

// WatchSetting makes all later probes report in Observation.EmptySettings whether the named custom setting has no default.
// It ignores names beyond a limit, and does not block.
func (m *Monitor) WatchSetting(name string) {
	for {
		old := m.watched.names.Load()
		var names []string
		if old != nil {
			names = *old
		}
		if len(name) > maxSettingName || len(names) == maxWatchedSettings || slices.Contains(names, name) {
			return
		}
		if names = append(slices.Clone(names), name); m.watched.names.CompareAndSwap(old, &names) {
			return
		}
	}
}

// sql returns a statement that selects the watched settings that are undefined or empty, followed by a semicolon. It
// returns "" if w is nil or has none. Without pg_read_all_settings, a setting of an extension could fail the probe.
func (w *watchedSettings) sql() string {
	if w == nil || w.names.Load() == nil {
		return ""
	}
	var literals []string
	for _, name := range *w.names.Load() {
		literals = append(literals, sqlquote.ASCIILiteral(name))
	}
	return "SELECT n FROM unnest(ARRAY[" + strings.Join(literals, ", ") + "]) n " +
		"WHERE CASE WHEN pg_has_role('pg_read_all_settings', 'USAGE') THEN coalesce(current_setting(n, true), '') = '' END; "
}
