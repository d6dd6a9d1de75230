package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/pgproxy/pgproxy/internal/pgconf"
)

// A point-in-time restore can leave a recovery target in a server's configuration files. A primary ignores
// the target, but it would end replay once the server becomes a standby. The agent never edits
// postgresql.conf, so it overrides such a target in postgresql.auto.conf. Every backup includes that file,
// and an override in it would defeat the target of a later restore. The agent therefore keeps an override
// only as long as it is needed.

// neutralTargets lists the recovery target settings, each with the value that lets a standby follow its
// primary indefinitely.
var neutralTargets = []setting{
	{"recovery_target", ""},
	{"recovery_target_name", ""},
	{"recovery_target_time", ""},
	{"recovery_target_xid", ""},
	{"recovery_target_lsn", ""},
	{"recovery_target_timeline", "latest"},
}

// targetOverrides returns the settings that a standby needs in postgresql.auto.conf to cancel the recovery
// targets in postgresql.conf. others names the targets that need no override. If the file cannot be read, all
// targets are overridden. configFile is "" if postgresql.conf is in the data directory.
func targetOverrides(dataDir, configFile string) (needed []setting, others []string) {
	files, err := pgconf.Read(cmp.Or(configFile, filepath.Join(dataDir, "postgresql.conf")))
	for _, t := range neutralTargets {
		if value, set := files[t.name]; err != nil || set && value != t.value {
			needed = append(needed, t)
		} else {
			others = append(others, t.name)
		}
	}
	return needed, others
}

// writeStandbySettings writes settings for a stopped standby and ensures that no recovery target applies to
// it.
func writeStandbySettings(dataDir, configFile string, settings ...setting) error {
	needed, others := targetOverrides(dataDir, configFile)
	return writeSettings(dataDir, slices.Concat(settings, needed), others...)
}

// removeOverrides removes the neutral recovery target values, such as an empty recovery_target, from
// postgresql.auto.conf where they are not needed. A standby needs one only to cancel a target in
// postgresql.conf, and a primary needs none.
func (a *Agent) removeOverrides(ctx context.Context, primary bool) error {
	altered, err := pgconf.Read(filepath.Join(a.dataDir(), "postgresql.auto.conf"))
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
		a.log.Info("removing empty recovery targets from postgresql.auto.conf", "settings", reset)
		// Recovery targets take effect only at the next start, so no reload is needed.
		err = errors.Join(err, a.editAutoConf(ctx, nil, reset...))
	}
	if err != nil {
		return fmt.Errorf("remove empty recovery targets: %w", err)
	}
	return nil
}
