package agent

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/pgconf"
)

// savedSetting is the value that a setting had in postgresql.auto.conf before the agent emptied it.
type savedSetting struct {
	Set   bool   `json:"set"` // false if postgresql.auto.conf did not contain the setting
	Value string `json:"value,omitempty"`
}

// entries holds lines of postgresql.auto.conf, by the name of the setting.
type entries map[string]savedSetting

func (e entries) names() []string { return slices.Sorted(maps.Keys(e)) }

// of returns the entries of the settings that other has.
func (e entries) of(other entries) entries {
	some := make(entries, len(other))
	for name := range other {
		some[name] = e[name]
	}
	return some
}

// split returns the settings to write, and the names of those to remove.
func (e entries) split() (set []setting, reset []string) {
	for _, name := range e.names() {
		if e[name].Set {
			set = append(set, setting{name, e[name].Value})
		} else {
			reset = append(reset, name)
		}
	}
	return set, reset
}

// emptiedSettings records the values of settings that the agent empties for a while, so that it can restore
// them even after its own restart. The caller holds the mutex while it changes them on a running server.
type emptiedSettings struct {
	sync.Mutex
	file string
	// only is set if the file holds the bare savedSetting of that one setting. Otherwise the file holds a map
	// by name.
	only string
}

// pending reports whether settings are saved and have not been restored yet.
func (e *emptiedSettings) pending() bool { return disk.Exists(e.file) }

// save records the values that the given settings have in postgresql.auto.conf. It keeps an existing record,
// because the agent may already have emptied them.
func (e *emptiedSettings) save(dataDir string, settings []setting) error {
	if e.pending() {
		return nil
	}
	altered, err := pgconf.Read(filepath.Join(dataDir, "postgresql.auto.conf"))
	if err != nil {
		return err
	}
	was := make(map[string]savedSetting)
	for _, s := range settings {
		value, set := altered[s.name]
		was[s.name] = savedSetting{set, value}
	}
	if e.only != "" {
		return disk.WriteJSON(e.file, was[e.only])
	}
	return disk.WriteJSON(e.file, was)
}

// load returns the saved values by name, or nil if there are none.
func (e *emptiedSettings) load() (map[string]savedSetting, error) {
	if e.only == "" {
		was, err := disk.ReadJSON[map[string]savedSetting](e.file)
		if was == nil {
			return nil, err
		}
		return *was, err
	}
	was, err := disk.ReadJSON[savedSetting](e.file)
	if was == nil {
		return nil, err
	}
	return map[string]savedSetting{e.only: *was}, err
}

// restore calls change to put the saved values back, and removes the record. It does nothing if there is no
// record.
func (e *emptiedSettings) restore(change func(set []setting, reset ...string) error) error {
	was, err := e.load()
	if was == nil || err != nil {
		return err
	}
	set, reset := entries(was).split()
	if err := change(set, reset...); err != nil {
		return fmt.Errorf("restore %s: %w", strings.Join(slices.Sorted(maps.Keys(was)), " and "), err)
	}
	return disk.Remove(e.file)
}
