package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// A point-in-time restore can leave a recovery target in a server's configuration files. A primary ignores
// the target, but it would end replay once the server becomes a standby. The agent never edits
// postgresql.conf, so it overrides such a target in postgresql.auto.conf. Every backup includes that file,
// and an override in it would defeat the target of a later restore. The agent therefore keeps an override
// only as long as it is needed.

// neutralTargets lists the recovery target settings, each with the value that lets a standby follow its
// primary indefinitely.
var neutralTargets = autoconf.Entries{
	"recovery_target":          autoconf.Value(""),
	"recovery_target_name":     autoconf.Value(""),
	"recovery_target_time":     autoconf.Value(""),
	"recovery_target_xid":      autoconf.Value(""),
	"recovery_target_lsn":      autoconf.Value(""),
	"recovery_target_timeline": autoconf.Value("latest"),
}

// targetOverrides returns the entry that a standby needs for each recovery target: the neutral value if that has to
// cancel a target in postgresql.conf, and otherwise none. If the file cannot be read, all targets are overridden.
// configFile is "" if postgresql.conf is in the data directory.
func targetOverrides(dataDir, configFile string) autoconf.Entries {
	files, err := pgconf.Read(cmp.Or(configFile, filepath.Join(dataDir, "postgresql.conf")))
	needed := autoconf.Reset(neutralTargets.Names()...)
	for name, neutral := range neutralTargets {
		if value, set := files[name]; err != nil || set && value != neutral.Value {
			needed[name] = neutral
		}
	}
	return needed
}

// removeOverrides removes the neutral recovery target values, such as an empty recovery_target, from
// postgresql.auto.conf where they are not needed. A standby needs one only to cancel a target in
// postgresql.conf, and a primary needs none.
func (a *Agent) removeOverrides(ctx context.Context, primary bool) error {
	file, err := a.server.AutoConf.Read()
	reset := slices.DeleteFunc(neutralTargets.Names(), func(name string) bool { return file[name] != neutralTargets[name] })
	if len(reset) > 0 && !primary {
		needed := targetOverrides(a.server.DataDir(), a.server.ConfigFile())
		reset = slices.DeleteFunc(reset, func(name string) bool { return needed[name].Set })
	}
	if len(reset) > 0 {
		a.log.Info("removing empty recovery targets from postgresql.auto.conf", "settings", reset)
		// Recovery targets take effect only at the next start, so no reload is needed.
		err = errors.Join(err, a.server.AutoConf.Alter(ctx, autoconf.Reset(reset...)))
	}
	if err != nil {
		return fmt.Errorf("remove empty recovery targets: %w", err)
	}
	return nil
}
