package setup

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
)

// Undo reverses Run, even an interrupted one. It deletes the configuration file last, so that it can be repeated too.
func (c Pooler) Undo(ctx context.Context) error {
	ctx = c.ReportingWaits(ctx)
	unlock, err := host.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	written, err := writtenPooler()
	if err != nil {
		return err
	}
	server, found, err := c.inspect(ctx)
	if err != nil {
		return err
	}
	role := c.MonitorUser
	if written != nil {
		role = written.Monitor.User
		if len(written.Backends) > 0 && found.Roles[role] != poolerRoleComment {
			if _, port, _ := net.SplitHostPort(written.Backends[0].Address); port != strconv.Itoa(server.Port) {
				return fmt.Errorf("the pooler serves port %s, but the server in %s has port %d; name the right one with --data-directory", port, server.DataDirectory, server.Port)
			}
		}
	}
	ownsRole := found.Roles[role] == poolerRoleComment
	if written == nil && !ownsRole {
		c.Conclude("This host has no pooler from pgproxy init --pooler, so there is nothing to undo.\n")
		return nil
	}
	plan := dialog.Plan{Heading: "pgproxy init --pooler --undo will remove the pooler. PostgreSQL keeps running, and keeps its data."}
	plan.Add(dialog.Step{Title: "Stop and disable the service pgproxy, whose clients must then connect to the server itself", Do: func(ctx context.Context) error {
		_, err := host.Systemctl(ctx, "disable", "--now", "pgproxy.service")
		return err
	}})
	if ownsRole {
		plan.Add(dropRoleStep(server, found, role))
	}
	plan.Add(forgetPoolerStep(written != nil))
	if err := c.Dialog.Run(ctx, plan); err != nil || c.DryRun {
		return err
	}
	c.Conclude("\nThe pooler has been removed. The package is still installed.\n")
	return nil
}

// dropRoleStep returns the step that reverses roleStep and triggerStep. It keeps the objects that another pgproxy uses.
func dropRoleStep(s *host.Server, found serverState, role string) dialog.Step {
	title := "Drop the event triggers, the schema pgproxy and the role " + role
	// Without CASCADE, an object that someone else has put into the schema stops the step.
	objects := "DROP EVENT TRIGGER IF EXISTS pgproxy_ddl, pgproxy_drop; " +
		"DROP FUNCTION IF EXISTS pgproxy.notify_ddl(), pgproxy.user_lookup(text); DROP SCHEMA IF EXISTS pgproxy; "
	if others := found.otherMonitors(role); len(others) > 0 {
		title, objects = fmt.Sprintf("Drop the role %s, and keep the event triggers and the schema pgproxy for %s", role, strings.Join(others, ", ")), ""
	}
	return dialog.Step{
		Title:   title,
		Details: []string{fmt.Sprintf("%q", found.Databases)},
		Do: func(ctx context.Context) error {
			name := pgx.Identifier{role}.Sanitize()
			for _, database := range found.Databases {
				if _, err := s.SQL(ctx, database, "BEGIN; "+objects+"DROP OWNED BY "+name+"; COMMIT"); err != nil {
					return fmt.Errorf("database %q: %w", database, err)
				}
			}
			_, err := s.SQL(ctx, "postgres", "DROP ROLE "+name)
			return err
		},
	}
}

// forgetPoolerStep returns the step that deletes the pooler's files. Its state exists only if it was configured.
func forgetPoolerStep(configured bool) dialog.Step {
	files := []string{host.MonitorPasswordFile}
	if strings.HasPrefix(hostfs.ReadText(host.ClientRulesFile), clientRulesHeader) {
		files = append(files, host.ClientRulesFile)
	}
	if configured {
		files = append(files, host.ConfigFile)
	}
	return dialog.Step{Title: "Delete pgproxy's state, its systemd drop-ins, and these files with any edits", Details: files, Do: func(ctx context.Context) error {
		err := host.RemoveDropIns(ctx)
		if configured {
			err = errors.Join(err, host.ForgetState(), host.ForgetShared(host.StateDirectory))
		}
		for _, path := range files {
			if err == nil {
				err = hostfs.IgnoreMissing(os.Remove(path))
			}
		}
		return err
	}}
}
