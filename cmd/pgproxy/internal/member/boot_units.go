package member

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent"
)

const (
	// bootInterval is how often a member reads which units systemd would start at boot.
	bootInterval = 5 * time.Second
	ownUnit      = "pgproxy.service"
	// unitDirectory has the links that systemctl enable and mask create.
	unitDirectory = "/etc/systemd/system"
)

// watchBoot keeps the value of cluster.Report.BootFault current, until ctx is canceled.
func (m *member) watchBoot(ctx context.Context) error {
	tick := time.NewTicker(bootInterval)
	defer tick.Stop()
	for {
		m.bootFault.Store(new(bootFault("/", m.cfg.Name, m.running().Agent)))
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// bootFault describes the units that systemd would wrongly start or leave out at the next boot of host, and the commands
// that correct that. It returns "" if there are none. a is nil without an agent, and root is "/" except in tests.
func bootFault(root, host string, a *agent.Config) string {
	enabled, err := enabledUnits(root)
	if err != nil {
		return "" // The host has no systemd, or hides its units from this user.
	}
	var all []string
	add := func(fault, verb, unit string) {
		all = append(all, fmt.Sprintf("%s %s; on %s, run `sudo systemctl %s %s`", unit, fault, host, verb, unit))
	}
	if serviceOf(root, "self") == ownUnit {
		if isMasked(root, ownUnit) {
			add("is masked, so pgproxy would not start", "unmask", ownUnit)
		} else if !slices.Contains(enabled, ownUnit) {
			add("is disabled, so pgproxy would not start", "enable", ownUnit)
		}
	}
	for _, unit := range enabled {
		if a != nil && startsServer(root, unit, a) && !isMasked(root, unit) {
			add("is enabled, so a replaced primary would start as a primary", "disable", unit)
		}
	}
	return strings.Join(all, "; ")
}

// enabledUnits returns the sorted names of the units that systemctl enable has linked to another unit.
func enabledUnits(root string) (units []string, err error) {
	entries, err := os.ReadDir(filepath.Join(root, unitDirectory))
	if err != nil {
		return nil, err
	}
	for _, dir := range entries {
		if kind := filepath.Ext(dir.Name()); kind != ".wants" && kind != ".requires" {
			continue
		}
		links, err := os.ReadDir(filepath.Join(root, unitDirectory, dir.Name()))
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // systemctl disable removes a directory with its last link.
			return nil, err
		}
		for _, link := range links {
			units = append(units, link.Name())
		}
	}
	slices.Sort(units)
	return slices.Compact(units), nil
}

func isMasked(root, unit string) bool {
	target, _ := os.Readlink(filepath.Join(root, unitDirectory, unit)) // Most units have no link there.
	return target == os.DevNull
}

// These expressions match the paths from which PostgreSQL's packages derive the names of their units.
var (
	debianConfig = regexp.MustCompile(`^/etc/postgresql/(\d+)/([^/]+)/postgresql\.conf$`)
	redHatData   = regexp.MustCompile(`^/var/lib/pgsql(/\d+)?/data$`)
)

// startsServer reports whether a unit is known to start the agent's server: pgproxy init or join has taken the server
// from it, the server runs in it, or it is the package's unit for the server's paths.
func startsServer(root, unit string, a *agent.Config) bool {
	dropIn, _ := os.ReadFile(filepath.Join(root, NoRestartFile(unit))) // Most units have none.
	if strings.Contains(string(dropIn), strconv.Quote(a.DataDirectory)) {
		return true
	}
	if m := debianConfig.FindStringSubmatch(serverConfigFile(a)); m != nil && unit == "postgresql@"+m[1]+"-"+m[2]+".service" {
		return true
	}
	if m := redHatData.FindStringSubmatch(filepath.Clean(a.DataDirectory)); m != nil && unit == "postgresql"+strings.Replace(m[1], "/", "-", 1)+".service" {
		return true
	}
	return strings.HasPrefix(unit, "postgres") && unit == ServerService(root, a.DataDirectory)
}
