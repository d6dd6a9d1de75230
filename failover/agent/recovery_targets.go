package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
)

// A restore may leave a recovery target in a server's files. A primary ignores it, but it would end the replay of the standby
// that the server becomes. The agent does not edit postgresql.conf, so it overrides such a target in postgresql.auto.conf. Every
// backup has that file, where an override would defeat the target of a restore. So it exists only while it is needed.

// neutralTargets are the recovery targets, with the values at which a standby follows its primary without end.
var neutralTargets = []setting{
	{"recovery_target", ""},
	{"recovery_target_name", ""},
	{"recovery_target_time", ""},
	{"recovery_target_xid", ""},
	{"recovery_target_lsn", ""},
	{"recovery_target_timeline", "latest"},
}

// targetOverrides returns the overrides that a standby needs because of its other files, and the names of the remaining targets.
// configFile is "" if postgresql.conf is in the data directory.
func targetOverrides(dataDir, configFile string) (needed []setting, others []string) {
	files, err := readSettings(cmp.Or(configFile, filepath.Join(dataDir, "postgresql.conf")))
	for _, t := range neutralTargets {
		if value, set := files[t.name]; err != nil || set && value != t.value {
			needed = append(needed, t)
		} else {
			others = append(others, t.name)
		}
	}
	return needed, others
}

// writeStandbySettings writes settings of a stopped standby, and makes sure that no recovery target applies to it.
func writeStandbySettings(dataDir, configFile string, settings ...setting) error {
	needed, others := targetOverrides(dataDir, configFile)
	return writeSettings(dataDir, slices.Concat(settings, needed), others...)
}

// removeOverrides removes the overrides that the running server does not need. A primary needs none.
func (a *Agent) removeOverrides(ctx context.Context, primary bool) error {
	altered, err := readSettings(filepath.Join(a.dataDir(), "postgresql.auto.conf"))
	var reset []string
	for _, t := range neutralTargets {
		if value, set := altered[t.name]; set && value == t.value {
			reset = append(reset, t.name)
		}
	}
	if len(reset) > 0 && !primary {
		_, others := targetOverrides(a.dataDir(), a.configFile())
		reset = slices.DeleteFunc(reset, func(name string) bool { return !slices.Contains(others, name) })
	}
	if len(reset) > 0 {
		a.log.Info("remove empty recovery targets from postgresql.auto.conf", "settings", reset)
		err = errors.Join(err, a.editAutoConf(ctx, nil, reset...)) // they take effect at the next start, so there is no reload
	}
	if err != nil {
		return fmt.Errorf("remove empty recovery targets: %w", err)
	}
	return nil
}
