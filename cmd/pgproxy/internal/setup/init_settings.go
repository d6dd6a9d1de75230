package setup

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/sqlquote"
)

// A requirement is the lowest value of a setting that a cluster can work with.
type requirement struct {
	name, least string
	restart     bool // a new value needs a restart
}

// metBy reports whether value is at least as good as the required one.
func (r requirement) metBy(value string) bool {
	if least, err := strconv.Atoi(r.least); err == nil {
		n, _ := strconv.Atoi(value) // PostgreSQL has validated the value.
		return n >= least
	}
	return value == r.least || r.name == "wal_level" && value == "logical"
}

// requirements returns the settings that a server needs. wal_level comes before the settings that depend on it,
// so that the server can start after any number of the changes.
func requirements(found serverState) []requirement {
	all := []requirement{
		{"listen_addresses", "*", true}, // The other hosts copy the value, so it cannot name an address.
		{"wal_level", "replica", true},
		{"hot_standby", "on", true},
		{"max_wal_senders", "10", true},
		{"max_replication_slots", strconv.Itoa(max(10, found.Slots+4)), true},
		{"full_page_writes", "on", false},
		{"password_encryption", "scram-sha-256", false},
	}
	if found.Settings["data_checksums"] != "on" { // pg_rewind needs one of the two.
		all = append(all, requirement{"wal_log_hints", "on", true})
	}
	return all
}

// decide returns the value to write, or "" if the configured one will do, and whether the server must restart.
// The configured value differs from the running one if the files were edited after the server started.
func (r requirement) decide(running, configured string) (value string, restart bool) {
	switch {
	case r.metBy(configured):
	case r.metBy(running):
		value = running
	default:
		value = r.least
	}
	return value, r.restart && !r.metBy(running)
}

// settingSteps returns the steps that raise the server's settings and restart it, as far as either is needed.
// ALTER SYSTEM works in every layout, overrides the other files, and reaches the standbys with the base backup.
func settingSteps(ctx context.Context, s *Server, found serverState) (steps []Step, err error) {
	var script string
	var changes, waiting []string
	for _, r := range requirements(found) {
		running := found.Settings[r.name]
		configured, err := s.Setting(ctx, r.name)
		if err != nil {
			return nil, fmt.Errorf("read PostgreSQL's configuration: %w", err)
		}
		if !r.metBy(running) && slices.Contains(found.Fixed, r.name) {
			return nil, fmt.Errorf("pgproxy needs %s = %s, but the server's command line sets it to %s; remove it there", r.name, r.least, running)
		}
		value, restart := r.decide(running, configured)
		if value != "" {
			script += fmt.Sprintf("ALTER SYSTEM SET %s = %s;\n", r.name, sqlquote.Literal(value))
			changes = append(changes, fmt.Sprintf("%s = '%s' (now '%s')", r.name, value, configured))
		}
		if restart {
			waiting = append(waiting, r.name)
		}
	}
	if script != "" {
		steps = append(steps, Step{Title: "Change PostgreSQL's settings with ALTER SYSTEM", Details: changes, Do: func(ctx context.Context) error {
			_, err := s.SQL(ctx, "postgres", script+"SELECT pg_reload_conf();")
			return err
		}})
	}
	if len(waiting) == 0 {
		return steps, nil
	}
	if port, err := s.Setting(ctx, "port"); err != nil || port != strconv.Itoa(s.Port) {
		return nil, fmt.Errorf("the server runs on port %d, but a restart would move it to port %s; correct the setting or restart it first", s.Port, port)
	}
	waiting = slices.Compact(slices.Sorted(slices.Values(slices.Concat(waiting, found.Pending))))
	return append(steps, Step{
		Title: "Restart PostgreSQL, which ends its sessions", Details: []string{"this applies " + strings.Join(waiting, ", ")}, Do: s.restart,
	}), nil
}

// restart restarts the server. It prefers systemd, which finishes the restart even if this process is killed.
func (s *Server) restart(ctx context.Context) (err error) {
	if s.Unit == "" {
		err = during(ctx, "PostgreSQL is restarting", func() error { return s.restartAsBefore(ctx) })
	} else if _, inactive := Systemctl(ctx, "is-active", s.Unit); inactive == nil {
		err = during(ctx, "systemd is restarting "+s.Unit, func() error { _, err := Systemctl(ctx, "restart", s.Unit); return err })
	} else {
		err = s.Stop(ctx)
	}
	if err != nil {
		return err
	}
	return s.Start(ctx)
}

// restartAsBefore restarts a server without a unit. It keeps the options and the environment, which no file records.
func (s *Server) restartAsBefore(ctx context.Context) error {
	cmd := s.Owner.Command(ctx, filepath.Join(s.BinDirectory, "pg_ctl"), "restart", "-D", s.DataDirectory, "-m", "fast", "-t", "3600", "-l", s.startLog())
	if environment, err := execute(s.Owner.Command(ctx, "cat", s.processFile("environ"))); err == nil {
		cmd.Env = strings.FieldsFunc(environment, func(r rune) bool { return r == 0 })
	}
	if _, err := execute(cmd); err != nil {
		return fmt.Errorf("%w; see %s", err, s.startLog())
	}
	return nil
}
