package member

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/host/volumes"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

// NoRestartFile returns the path of the drop-in with which pgproxy init and join keep systemd from restarting a unit.
// Drop-ins apply in the order of their names, and this one must be the last.
func NoRestartFile(unit string) string { return "/etc/systemd/system/" + unit + ".d/zz-pgproxy.conf" }

// serviceGroup matches the control group of a system service in /proc/PID/cgroup.
var serviceGroup = regexp.MustCompile(`(?m):/system\.slice/(?:[^/\n]+\.slice/)*([^/\n]+\.service)$`)

// PackageUnit matches the units of PostgreSQL's packages, which pgproxy.service is ordered after.
var PackageUnit = regexp.MustCompile(`^postgresql(-\d+|@.+)?\.service$`)

// ServerService returns the system service in which the server of a data directory is running, or "". That may be any
// service, such as cron.service. root is "/" except in tests. It does not ask systemd, because that needs D-Bus or root.
func ServerService(root, dataDirectory string) string {
	lock, _ := pgproc.ReadLockFile(pgproc.PIDFile(dataDirectory)) // A stopped server is in no unit.
	return serviceOf(root, strconv.Itoa(lock.PID))
}

// serviceOf returns the system service of the process with the given name in /proc, or "".
func serviceOf(root, process string) string {
	groups, _ := os.ReadFile(filepath.Join(root, "proc", process, "cgroup"))
	if m := serviceGroup.FindSubmatch(groups); m != nil {
		return string(m[1])
	}
	return ""
}

// ServerUnit is like ServerService, but returns only a service that is named after PostgreSQL.
func ServerUnit(root, dataDirectory string) string {
	if unit := ServerService(root, dataDirectory); strings.HasPrefix(unit, "postgres") {
		return unit
	}
	return ""
}

// unitToLeave returns the package's unit in which the server runs, if a restart by the agent would take it out of that.
func unitToLeave(root string, c *configs.Config) string {
	agentStartsIt := c.Failover.Mode == failover.ModeManaged && c.Agent.StartCommand == "" && c.Agent.Storage == nil
	if unit := ServerService(root, c.Agent.DataDirectory); agentStartsIt && PackageUnit.MatchString(unit) {
		return unit
	}
	return ""
}

// reinstalled says how the server's files show that Debian's cluster was dropped or created again after pgproxy init or
// join, or returns "". path is the member's configuration file.
func reinstalled(a *agent.Config, path string) string {
	own, _ := readConfigText(path) // The reload reports a file that cannot be read.
	config := serverConfigFile(a)
	if !strings.HasPrefix(string(own), WrittenBy) || filepath.Dir(config) == filepath.Clean(a.DataDirectory) {
		return "" // The agent has a copy of the files in the data directory.
	}
	if _, err := os.Stat(config); os.IsNotExist(err) {
		return config + " does not exist"
	}
	start, _ := os.ReadFile(filepath.Join(filepath.Dir(config), "start.conf")) // Only Debian has the file.
	hba := configuredHBAFile(a, serverSettings(a))
	rules, err := inputlimit.ReadFile(hba, inputlimit.MaxFile)
	if AutoStart.Match(start) && err == nil && !strings.Contains(string(rules), "pgproxy") && serverSettings(a)["listen_addresses"] == "" {
		return "its files are the package's defaults, without listen_addresses or a rule for the other hosts in " + hba
	}
	return ""
}

// unguardedUnit is like ServerUnit, but returns "" if the unit has its NoRestartFile, or may have it in a
// directory that the service cannot enter.
func unguardedUnit(root, dataDirectory string) string {
	unit := ServerUnit(root, dataDirectory)
	if _, err := os.Stat(filepath.Join(root, NoRestartFile(unit))); !os.IsNotExist(err) {
		return ""
	}
	return unit
}

// AutoStart matches the line of Debian's start.conf with which a boot or a package update starts the server.
var AutoStart = regexp.MustCompile(`(?m)^[ \t]*auto\b`)

// VolumesFile is the drop-in with which pgproxy init and join order the service after the server's volumes.
const VolumesFile = "/etc/systemd/system/pgproxy.service.d/zz-pgproxy-volumes.conf"

// bootRisks describes what would go wrong for a server at the next boot or shutdown. root is "/" except in tests.
func bootRisks(root, dataDirectory, configFile string) (all []string) {
	startFile := filepath.Join(filepath.Dir(configFile), "start.conf")
	if text, _ := os.ReadFile(startFile); AutoStart.Match(text) { // Only Debian has the file.
		all = append(all, startFile+" lets the host start the server")
	}
	ordered, _ := os.ReadFile(filepath.Join(root, VolumesFile)) // A missing file orders nothing.
	found, _ := volumes.Of(root, dataDirectory, configFile)     // The agent reports the error.
	for _, v := range found {
		if v.Mounted && v.Late && !slices.Contains(strings.Fields(string(ordered)), "After="+v.Unit()) {
			all = append(all, "systemd may unmount "+v.Path+" before the server has stopped")
		}
	}
	return all
}
