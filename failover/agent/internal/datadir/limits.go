package datadir

import (
	"fmt"
	"strings"
)

// StandbyLimits are the settings that must be at least as high on a standby as on its primary. Otherwise the
// standby does not start, or pauses replay (PostgreSQL manual, "Hot Standby", "Administrator's Overview").
var StandbyLimits = [...]struct {
	Name    string
	control string // label of the setting in the output of pg_controldata
}{
	{"max_connections", "max_connections setting"},
	{"max_worker_processes", "max_worker_processes setting"},
	{"max_wal_senders", "max_wal_senders setting"},
	{"max_prepared_transactions", "max_prepared_xacts setting"},
	{"max_locks_per_transaction", "max_locks_per_xact setting"},
}

// Limits holds the values of StandbyLimits on one server.
type Limits [len(StandbyLimits)]uint64

// shortage is a setting that is lower on a standby than on its primary.
type shortage struct {
	name         string
	own, primary uint64
}

// Shortages lists the settings that are too low for a standby.
type Shortages []shortage

// Below returns the settings that are lower than the primary's.
func (own Limits) Below(primary Limits) Shortages {
	var all Shortages
	for i, l := range StandbyLimits {
		if own[i] < primary[i] {
			all = append(all, shortage{l.Name, own[i], primary[i]})
		}
	}
	return all
}

// String describes the shortages. It returns "" if there are none.
func (all Shortages) String() string {
	texts := make([]string, len(all))
	for i, s := range all {
		texts[i] = fmt.Sprintf("%s is %d, but %d on the primary", s.name, s.own, s.primary)
	}
	return strings.Join(texts, ", ")
}

// Options returns the postgres options that raise the settings to the primary's values.
func (all Shortages) Options() []string {
	options := make([]string, len(all))
	for i, s := range all {
		options[i] = limitOption(s.name) + fmt.Sprint(s.primary)
	}
	return options
}

// limitOption returns the prefix of the option with which the agent raises a limit. PostgreSQL accepts
// hyphens in place of underscores. The agent uses that unusual spelling to distinguish its own options from
// the host's.
func limitOption(name string) string { return "--" + strings.ReplaceAll(name, "_", "-") + "=" }

// IsLimitOption reports whether Shortages.Options has produced a command-line option.
func IsLimitOption(option string) bool {
	for _, l := range StandbyLimits {
		if strings.HasPrefix(option, limitOption(l.Name)) {
			return true
		}
	}
	return false
}
