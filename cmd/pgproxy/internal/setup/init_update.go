package setup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/internal/hbablock"
)

// beforeUpdate is the suffix of the copies that Update keeps.
const beforeUpdate = ".before-update"

// Update implements pgproxy init --update. It gives a host of a cluster from the earlier pgproxy init the client
// rules, the TLS and the block in pg_hba.conf that init sets up now.
//
// The lines of the earlier init are replaced last, because their absence ends the note in pgproxy status.
type Update struct{ Dialog }

// Run updates this host, or continues an interrupted attempt.
func (c *Update) Run(ctx context.Context) error {
	ctx = c.ReportingWaits(ctx)
	unlock, err := Lock()
	if err != nil {
		return err
	}
	defer unlock()
	cfg, err := readOwnConfig(ConfigFile)
	if err != nil {
		return err
	}
	if cfg.Agent == nil {
		c.Printf("This host has no server, so there is nothing to update.\n")
		return nil
	}
	s, err := FindServer(ctx, ServerFlags{DataDirectory: cfg.Agent.DataDirectory, ConfigFile: cfg.Agent.ConfigFile, BinDirectory: cfg.Agent.BinDirectory})
	if err != nil {
		return err
	}
	found, err := inspectServer(ctx, s)
	if err != nil {
		return err
	}
	a, err := inspectAccess(s, found, cfg)
	if err != nil {
		return err
	}
	if len(a.earlier.Networks) == 0 && !(a.usesServerCertificate() && strings.HasPrefix(readText(ConfigFile), member.WrittenBy)) {
		c.Printf("%s has no line of the earlier pgproxy init that admits a whole network, so there is nothing to update.\n", a.file)
		return nil
	}
	plan, err := updatePlan(ctx, a)
	if err != nil {
		return err
	}
	if err := c.Dialog.Run(ctx, plan); err != nil || c.DryRun {
		return err
	}
	c.Printf("\n%s is up to date. Run the same command on each other host that has a server.\n", cfg.Name)
	return nil
}

func updatePlan(ctx context.Context, a *access) (Plan, error) {
	plan := Plan{Heading: "pgproxy init --update will change who can log in on " + a.cfg.Name + ". The other hosts are not changed."}
	clients, err := a.clientStep()
	if err != nil {
		return plan, err
	}
	keys, err := keysStep(a)
	if err != nil {
		return plan, err
	}
	plan.Add(clients, keys, a.server.HandOver(a.file))
	if !a.found.Standby {
		plan.Add(Step{Title: "Remove the event triggers from template1, so that a dump restores into a new database", Do: func(ctx context.Context) error {
			_, err := a.server.SQL(ctx, "template1", "BEGIN; DROP EVENT TRIGGER IF EXISTS pgproxy_ddl, pgproxy_drop; "+
				"DROP FUNCTION IF EXISTS pgproxy.notify_ddl(); DROP SCHEMA IF EXISTS pgproxy; COMMIT")
			return err
		}})
	}
	plan.Add(Step{Title: "Restart pgproxy, whose clients on this host must reconnect", Do: func(ctx context.Context) error {
		if err := during(ctx, "pgproxy lets its clients finish their transactions", func() error {
			_, err := Systemctl(ctx, "stop", "pgproxy.service")
			return err
		}); err != nil {
			return err
		}
		return StartService(awaitPrimary).Do(ctx)
	}})
	if len(a.earlier.Networks) == 0 {
		return plan, nil
	}
	// The networks stay admitted until the agent replaces them with the members' addresses, so that no member is
	// refused meanwhile. pgproxy's roles may be in use from other places, so the block does not reject them.
	block, err := a.blockStep(ctx, hbablock.New(a.earlier.Own, a.memberTemplate(), a.earlier.Networks, nil))
	block.Details = append(block.Details, "the agent replaces "+strings.Join(a.earlier.Networks, ", ")+
		" in the lines marked \"member\" with the members' addresses; other direct clients then need a rule of their own")
	plan.Add(block, Step{Title: "Wait until only the members have such lines", Do: func(ctx context.Context) error {
		return Await(ctx, clusterTimeout, func(context.Context) error {
			if slices.ContainsFunc(ownHosts(a.cfg), func(host string) bool { return !hbablock.Admits(readText(a.file), host) }) {
				return errors.New("the agent has not updated " + a.file + "; see pgproxy status")
			}
			return nil
		})
	}})
	return plan, err
}

// keysStep returns the step that adds the derived keys to pgproxy.yaml.
func keysStep(a *access) (Step, error) {
	old := readText(ConfigFile)
	file, err := parseMapping([]byte(old))
	if err != nil {
		return Step{}, fmt.Errorf("read %s: %w", ConfigFile, err)
	}
	added, header := a.addKeys(nil), ""
	if len(added) == 0 {
		return Step{Title: "Keep " + ConfigFile + " as it is", Do: func(context.Context) error { return nil }}, nil
	}
	if strings.HasPrefix(old, member.WrittenBy) {
		header, _, _ = strings.Cut(old, "\n")
		header += "\n"
	}
	next := render(header, file.merge(added))
	if _, err := checkFiles(a.server.Owner, next, givenKeys{}); err != nil {
		return Step{}, err
	}
	return Step{
		Title:   "Add these keys to " + ConfigFile + ", which loses its comments; keep a copy as " + ConfigFile + beforeUpdate,
		Details: strings.Split(strings.TrimSpace(render("", added)), "\n"),
		Do: func(context.Context) error {
			info, err := os.Stat(ConfigFile)
			if err == nil && readText(ConfigFile) != old {
				err = errors.New(ConfigFile + " has changed since the plan was made")
			}
			if err == nil {
				err = WriteFile(unusedName(ConfigFile, beforeUpdate), []byte(old), Owner{}, info.Mode().Perm())
			}
			if err != nil {
				return err
			}
			return EditFile(ConfigFile, func(string) string { return next })
		},
	}, nil
}
