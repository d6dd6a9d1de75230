package host

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
)

// otherManagers lists the services that start or promote PostgreSQL, and the manual's page for replacing each.
var otherManagers = []struct{ units, name, page string }{
	{"pacemaker*.service", "Pacemaker", "migrate-pacemaker.md"},
	{"heartbeat.service", "Heartbeat", "migrate-pacemaker.md"},
	{"*patroni*.service", "Patroni", "migrate-patroni.md"},
	{"pgpool.service", "pgpool-II", "migrate-pgpool.md"},
	{"pgpool2.service", "pgpool-II", "migrate-pgpool.md"},
	{"pgpool-II*.service", "pgpool-II", "migrate-pgpool.md"},
	{"repmgr*.service", "repmgr", otherManagersPage},
	{"pgautofailover*.service", "pg_auto_failover", otherManagersPage},
	{"pg_autoctl*.service", "pg_auto_failover", otherManagersPage},
	{"stolon-keeper*.service", "Stolon", otherManagersPage},
	{"edb-efm*.service", "EDB Failover Manager", otherManagersPage},
}

const otherManagersPage = `"Other cluster managers" in existing-server.md`

// CheckManagers returns an error if the service of another cluster manager is enabled or active, unless the operator
// has asked to ignore that.
func (f ServerFlags) CheckManagers(ctx context.Context) error {
	if f.IgnoreManagers {
		return nil
	}
	// A pattern matches the loaded units, which include the enabled instances of a template.
	args := []string{"show", "--all", "--property=Id,ActiveState,UnitFileState"}
	for _, m := range otherManagers {
		args = append(args, m.units)
	}
	units, err := Systemctl(ctx, args...)
	if err != nil {
		return fmt.Errorf("look for other cluster managers: %w", err)
	}
	return refuseManagers(units)
}

// refuseManagers returns an error for each manager that is enabled or active in the output of systemctl show.
func refuseManagers(units string) (err error) {
	for block := range strings.SplitSeq(units, "\n\n") {
		unit := map[string]string{}
		for line := range strings.SplitSeq(block, "\n") {
			name, value, _ := strings.Cut(line, "=")
			unit[name] = value
		}
		state := "active"
		if slices.Contains([]string{"inactive", "failed"}, unit["ActiveState"]) {
			if state = "enabled"; !strings.HasPrefix(unit["UnitFileState"], state) {
				continue
			}
		}
		for _, m := range otherManagers {
			if matches, _ := path.Match(m.units, unit["Id"]); matches { // The patterns are valid.
				err = errors.Join(err, fmt.Errorf("%s is %s, and %s would work against pgproxy; to replace it, follow %s; "+
					"if it does not manage this server, add --ignore-managers", unit["Id"], state, m.name, m.page))
			}
		}
	}
	return err
}
