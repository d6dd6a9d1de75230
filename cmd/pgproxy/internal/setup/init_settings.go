package setup

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
)

// requirements returns the settings that the server needs.
func requirements(found serverState) []readiness.Setting {
	return readiness.Settings(readiness.Server{OtherSlots: found.Slots, Checksums: found.Settings["data_checksums"] == "on"})
}

// decideSetting returns the value to write, or "" if the configured one will do, and whether the server must restart.
// The configured value differs from the running one if the files were edited after the server started.
func decideSetting(r readiness.Setting, running, configured string) (value string, restart bool) {
	switch {
	case r.IsAmple(configured):
	case r.IsAmple(running):
		value = running
	default:
		value = r.Ample
	}
	return value, r.Restart && !r.IsAmple(running)
}

// settingSteps returns the steps that raise the server's settings and restart it, as far as either is needed.
// ALTER SYSTEM works in every layout, overrides the other files, and reaches the standbys with the base backup.
func settingSteps(ctx context.Context, s *host.Server, found serverState) (steps []dialog.Step, err error) {
	var script string
	var changes, waiting []string
	for _, r := range requirements(found) {
		running := found.Settings[r.Name]
		configured, err := s.Setting(ctx, r.Name)
		if err != nil {
			return nil, fmt.Errorf("read PostgreSQL's configuration: %w", err)
		}
		if !r.IsAmple(running) && slices.Contains(found.Fixed, r.Name) {
			return nil, fmt.Errorf("pgproxy needs %s = %s, but the server's command line sets it to %s; remove it there", r.Name, r.Ample, running)
		}
		value, restart := decideSetting(r, running, configured)
		if value != "" {
			script += fmt.Sprintf("ALTER SYSTEM SET %s = %s;\n", r.Name, sqlquote.Literal(value))
			changes = append(changes, fmt.Sprintf("%s = '%s' (now '%s')", r.Name, value, configured))
		}
		if restart {
			waiting = append(waiting, r.Name)
		}
	}
	if script != "" {
		steps = append(steps, dialog.Step{Title: "Change PostgreSQL's settings with ALTER SYSTEM", Details: changes, Do: func(ctx context.Context) error {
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
	return append(steps, dialog.Step{
		Title: "Restart PostgreSQL, which ends its sessions", Details: []string{"this applies " + strings.Join(waiting, ", ")}, Do: s.Restart,
	}), nil
}
