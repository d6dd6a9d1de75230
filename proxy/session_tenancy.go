package proxy

import (
	"slices"

	"github.com/pgproxy/pgproxy/lb"
)

// Assignments implements core.Env.
func (e *sessionEnv) Assignments(sql []byte) []lb.Assignment { return lb.Assignments(sql, e.settings) }

// SettingsRead implements core.Env.
func (e *sessionEnv) SettingsRead(sql []byte) ([]lb.SettingRead, bool) {
	return lb.SettingsRead(sql, e.settings)
}

// SchemaRound implements core.Env.
func (e *sessionEnv) SchemaRound() uint64 {
	if e.PrimaryAbsent() {
		return e.database.LastSeenWriteTo(lb.Tables{Known: true, Schema: true})
	}
	return e.database.SchemaRound()
}

// EmptyByDefault implements core.Env. The health checks examine a setting from its first use on.
func (e *sessionEnv) EmptyByDefault(name, standby string) bool {
	observed := e.cluster.Observations()
	empty := observed[e.cluster.State().Primary].Ready
	for backend, o := range observed {
		empty = empty && (!o.Ready && backend != standby || slices.Contains(o.EmptySettings, name))
	}
	if !empty && e.cluster.WatchSetting != nil {
		e.cluster.WatchSetting(name)
	}
	return empty
}
