package setup

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/hbablock"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/watchdog"
)

// beforeUpdate is the suffix of the copies that Update keeps.
const beforeUpdate = ".before-update"

// Update implements pgproxy init --update. It gives a host of a cluster from the earlier pgproxy init the client
// rules, the TLS, the block in pg_hba.conf and the systemd drop-ins that init sets up now.
//
// The lines of the earlier init are replaced last, because their absence ends the note in pgproxy status.
type Update struct{ *dialog.Dialog }

// Run updates this host, or continues an interrupted attempt.
func (c *Update) Run(ctx context.Context) error {
	ctx = c.ReportingWaits(ctx)
	unlock, err := host.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	cfg, err := host.ReadConfig(host.ConfigFile)
	if err != nil {
		return err
	}
	if cfg.Agent == nil {
		c.Conclude("This host has no server, so there is nothing to update.\n")
		return nil
	}
	s, err := host.ConfiguredServer(ctx, cfg)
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
	var plan dialog.Plan
	var restart string
	switch byInit := strings.HasPrefix(hostfs.ReadText(host.ConfigFile), member.WrittenBy); {
	case a.earlier.Found() || byInit && a.usesServerCertificate():
		if plan, err = updatePlan(ctx, a); err != nil {
			return err
		}
	case byInit && cfg.Failover.Mode == failover.ModeManaged && !s.IsHandedOver(a.file):
		plan.Heading = "pgproxy init --update will change the systemd units of " + cfg.Name + ". It restarts nothing."
		plan.Add(s.HandOver(a.file))
		restart = s.RestartAdvice(a.file)
	default:
		// An interrupted run may have written the drop-ins without loading them.
		if !c.DryRun {
			if _, err := host.Systemctl(ctx, "daemon-reload"); err != nil {
				return err
			}
		}
		c.Conclude("%s has no line of the earlier pgproxy init, so there is nothing to update.\n", a.file)
		return nil
	}
	if err := c.Dialog.Run(ctx, plan); err != nil || c.DryRun {
		return err
	}
	c.Conclude("\n%s is up to date. Run the same command on each other host that has a server.\n%s", cfg.Name, restart)
	return nil
}

func updatePlan(ctx context.Context, a *access) (dialog.Plan, error) {
	plan := dialog.Plan{Heading: "pgproxy init --update will change who can log in on " + a.cfg.Name + ". The other hosts are not changed."}
	clients, err := a.clientStep()
	if err != nil {
		return plan, err
	}
	shared, err := host.SharedValues(a.cfg)
	if err != nil {
		return plan, err
	}
	if shared[cluster.ClientRules] != "" {
		clients.Details = append(clients.Details, "WARNING: the shared client_rules override these rules until you run pgproxy config unset client_rules")
	}
	keys, err := keysStep(a)
	if err != nil {
		return plan, err
	}
	plan.Add(clients, keys, a.server.HandOver(a.file))
	if !a.found.Standby {
		plan.Add(dialog.Step{Title: "Remove the event triggers from template1, so that a dump restores into a new database", Do: func(ctx context.Context) error {
			_, err := a.server.SQL(ctx, "template1", "BEGIN; DROP EVENT TRIGGER IF EXISTS pgproxy_ddl, pgproxy_drop; "+
				"DROP FUNCTION IF EXISTS pgproxy.notify_ddl(); DROP SCHEMA IF EXISTS pgproxy; COMMIT")
			return err
		}})
	}
	plan.Add(dialog.Step{Title: "Restart pgproxy, whose clients on this host must reconnect", Do: func(ctx context.Context) error {
		if err := dialog.During(ctx, "pgproxy lets its clients finish their transactions", func() error {
			_, err := host.Systemctl(ctx, "stop", "pgproxy.service")
			return err
		}); err != nil {
			return err
		}
		return host.StartService(awaitPrimary).Do(ctx)
	}})
	if !a.earlier.Found() {
		return plan, nil
	}
	if err := checkSource(ownHosts(a.cfg), host.OwnBackend(a.cfg).Address, sourceFor); err != nil {
		return plan, err
	}
	// pgproxy's roles may be in use from other places, so the block does not reject them.
	blockFor := func(hosts []string) (dialog.Step, error) {
		return a.blockStep(ctx, hbablock.New(a.earlier.Own, a.memberTemplate(), hosts, nil))
	}
	block, err := blockFor(ownHosts(a.cfg))
	block.Details = append(block.Details, `remove the lines marked "pgproxy init"; a direct client that relied on them needs a rule of its own`)
	block.Do = func(ctx context.Context) error {
		others, err := memberAddresses(ctx)
		if err != nil {
			return err
		}
		step, err := blockFor(append(ownHosts(a.cfg), others...))
		if err != nil {
			return err
		}
		return step.Do(ctx)
	}
	plan.Add(block)
	return plan, err
}

// checkSource returns an error if this host connects to a server from an IP address that is not among its own hosts.
// source is like sourceFor.
func checkSource(hosts []string, server string, source func(string) (netip.Addr, error)) error {
	isName := func(host string) bool { _, err := netip.ParseAddr(host); return err != nil }
	if from, err := source(server); err == nil && !slices.Contains(hosts, from.String()) && !slices.ContainsFunc(hosts, isName) {
		return fmt.Errorf("this host connects to the servers from %s, which they would no longer admit; add that address to other_addresses "+
			"in its entry of watchdog.members, set watchdog.listen to all addresses, and restart pgproxy", from)
	}
	return nil
}

// memberAddresses returns the main addresses of the members that have clients, and of their servers. The member adds
// any other addresses to the block within seconds.
func memberAddresses(ctx context.Context) (hosts []string, err error) {
	local, err := host.LocalMember()
	if err != nil {
		return nil, err
	}
	defer local.Close()
	w, err := local.Watchdog(ctx)
	nodes, nodesErr := local.Nodes(ctx)
	for _, m := range w.Members {
		if !m.Witness && m.State != string(watchdog.StateNoMember) {
			hosts = append(hosts, hostOf(m.Address))
		}
		if i := slices.IndexFunc(nodes, func(n pcp.Node) bool { return n.Name == m.Name }); i >= 0 {
			hosts = append(hosts, hostOf(nodes[i].Address))
		}
	}
	return hosts, errors.Join(err, nodesErr)
}

// keysStep returns the step that adds the derived keys to pgproxy.yaml.
func keysStep(a *access) (dialog.Step, error) {
	old := hostfs.ReadText(host.ConfigFile)
	file, err := parseMapping([]byte(old))
	if err != nil {
		return dialog.Step{}, fmt.Errorf("read %s: %w", host.ConfigFile, err)
	}
	added, header := a.addKeys(nil), ""
	if len(added) == 0 {
		return dialog.Step{Title: "Keep " + host.ConfigFile + " as it is", Do: func(context.Context) error { return nil }}, nil
	}
	if strings.HasPrefix(old, member.WrittenBy) {
		header, _, _ = strings.Cut(old, "\n")
		header += "\n"
	}
	next := render(header, file.merge(added))
	if _, err := checkFiles(a.server.Owner, next, givenKeys{}); err != nil {
		return dialog.Step{}, err
	}
	return dialog.Step{
		Title:   "Add these keys to " + host.ConfigFile + ", which loses its comments; keep a copy as " + host.ConfigFile + beforeUpdate,
		Details: strings.Split(strings.TrimSpace(render("", added)), "\n"),
		Do: func(context.Context) error {
			info, err := os.Stat(host.ConfigFile)
			if err == nil && hostfs.ReadText(host.ConfigFile) != old {
				err = errors.New(host.ConfigFile + " has changed since the plan was made")
			}
			if err == nil {
				err = hostfs.WriteFile(hostfs.UnusedName(host.ConfigFile, beforeUpdate), []byte(old), hostfs.Owner{}, info.Mode().Perm())
			}
			if err != nil {
				return err
			}
			return hostfs.EditFile(host.ConfigFile, func(string) string { return next })
		},
	}, nil
}
