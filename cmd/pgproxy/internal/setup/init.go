package setup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
	"github.com/pgproxy/pgproxy/internal/joining/founding"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/watchdog"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// Init implements pgproxy init, which makes this host the first member of a new cluster.
//
// The configuration file is written after every other change. If it exists, an earlier run has therefore done
// everything except start the service, and other hosts may have joined. Init then leaves the server alone.
type Init struct {
	dialog.Dialog
	Server          host.ServerFlags
	Name            string   // name of the member and the backend; empty for the host name
	Site            string   // site of this host; empty for a cluster without sites
	VIPs            []string // virtual IPs, with or without a prefix length
	ConfigFile      string   // file with further keys of pgproxy.yaml; empty for none
	Address         string   // this host's address; empty to derive it
	Interface       string   // interface of VIPs; empty to derive it
	Allow           []string // further networks of later hosts
	Clients         []string // further networks of clients
	Synchronous     bool
	MonitorUser     string
	ReplicationUser string // empty for a Pooler

	RolesSQL   string // sets up the roles, as pgproxy setup-sql does
	TriggerSQL string // sets up one database, as pgproxy setup-sql --trigger-only does
	Secret     string // new secret for the members
}

// Run sets up the host and prints the commands for the next hosts.
func (c *Init) Run(ctx context.Context) error {
	ctx = c.ReportingWaits(ctx)
	unlock, err := host.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	if hostfs.Exists(founding.PromiseFile) {
		return fmt.Errorf("pgproxy form has not finished on this host; run it again, or delete %s if it has been given up on all hosts", founding.PromiseFile)
	}
	return c.run(ctx)
}

// run is like Run, for a caller that has the lock.
func (c *Init) run(ctx context.Context) error {
	written := hostfs.ReadText(host.ConfigFile)
	if strings.HasPrefix(written, poolerHeader) {
		return errors.New("this host has only the pooler; to make it part of a cluster, first run pgproxy init --pooler --undo")
	}
	if hostfs.Exists(host.ConfigFile) && !strings.HasPrefix(written, initHeader) {
		return fmt.Errorf("this host is already set up: %s exists, and pgproxy init did not write it; to add a host to its cluster, run pgproxy token", host.ConfigFile)
	}
	server, err := host.FindServer(ctx, c.Server)
	if err != nil {
		return err
	}
	networks, err := localNetworks()
	if err != nil {
		return err
	}
	given, err := c.readKeys()
	if err != nil {
		return err
	}
	first, err := c.describeHost(networks, given.keys)
	if err != nil {
		return err
	}
	file, cfg, err := c.configuration(first, server, given)
	if err != nil {
		return err
	}
	var plan dialog.Plan
	if written != "" {
		plan, err = resumedPlan(ctx, first, server, cfg, given.keys)
	} else {
		plan, err = c.plan(ctx, first, server, draft{file, cfg, given})
	}
	if err != nil {
		return err
	}
	if err := c.Dialog.Run(ctx, plan); err != nil || c.DryRun {
		return err
	}
	return c.printNext(ctx, first, cfg)
}

// resumedPlan returns the plan for a host whose configuration file an earlier run has written. It fails if
// the options ask for a change, because that change would be lost without notice.
func resumedPlan(ctx context.Context, first firstHost, server *host.Server, wanted *configs.Config, given mapping) (dialog.Plan, error) {
	written, err := host.ReadConfig(host.ConfigFile)
	if err != nil {
		return dialog.Plan{}, err
	}
	changed, _ := configs.Differ(configs.KeysOf(written), configs.KeysOf(wanted))
	if changed = slices.DeleteFunc(changed, func(key string) bool { return slices.Contains(derivedKeys, key) && given.get(key) == nil }); len(changed) > 0 {
		return dialog.Plan{}, fmt.Errorf("pgproxy init has already set up this host, with other options or before %s was edited (%s); "+
			"to change the set-up, edit that file; to add a host, run pgproxy token", host.ConfigFile, strings.Join(changed, ", "))
	}
	if file, err := server.Setting(ctx, "hba_file"); err == nil {
		for _, network := range first.allowed {
			if !strings.Contains(server.Owner.ReadText(file), network.String()) {
				return dialog.Plan{}, fmt.Errorf("pgproxy init has already set up this host, without the network %s; add its lines to %s on every host", network, file)
			}
		}
	}
	return dialog.Plan{Heading: "pgproxy init has already configured this host. It will only:", Steps: []dialog.Step{host.StartService(awaitPrimary)}}, nil
}

// plan inspects a host that has no configuration file, and returns the steps that set it up.
func (c *Init) plan(ctx context.Context, first firstHost, server *host.Server, d draft) (dialog.Plan, error) {
	if err := checkNotOnDRBD(server.DataDirectory); err != nil {
		return dialog.Plan{}, err
	}
	if err := errors.Join(c.Server.CheckManagers(ctx), server.CheckPrograms(), server.CheckVolumes(), member.CheckFenceAgents(d.cfg),
		checkNoMember(), first.checkFree(ctx, d.cfg), checkOwnPrimary(server)); err != nil {
		return dialog.Plan{}, err
	}
	addressNotes, err := first.checkAddresses(d.cfg)
	if err != nil {
		return dialog.Plan{}, err
	}
	if err := c.ensureRunning(ctx, server); err != nil {
		return dialog.Plan{}, err
	}
	found, err := inspectServer(ctx, server)
	if err != nil {
		return dialog.Plan{}, err
	}
	if found.Standby {
		return dialog.Plan{}, errStandby
	}
	a, err := inspectAccess(server, found, d.cfg)
	if err != nil {
		return dialog.Plan{}, err
	}
	authority := a.planAuthority()
	a.listsNetworks = true
	config := render(initHeader, a.addKeys(d.file))
	warnings, filesErr := checkFiles(server.Owner, config, d.given)
	roles, rolesErr := c.roleStep(server, found, roleComment)
	clients, clientsErr := a.clientStep()
	block, blockErr := a.blockStep(ctx, a.firstBlock(first.allowed))
	settings, settingsErr := settingSteps(ctx, server, found)
	if err := errors.Join(filesErr, rolesErr, clientsErr, blockErr, settingsErr); err != nil {
		return dialog.Plan{}, err
	}
	plan := dialog.Plan{Heading: fmt.Sprintf("pgproxy init will make %s (%s) the first host of a new cluster.\nIts primary is PostgreSQL %d in %s, which keeps its data.",
		first.name, first.address, server.Version, server.DataDirectory)}
	// The block rejects the new roles where an existing rule would admit them, so it precedes them.
	plan.Add(clients, block, roles, c.triggerStep(server, found))
	plan.Add(feedbackSteps(server, found)...)
	plan.Add(settings...)
	if err := addConnectionShare(ctx, &plan, server, found); err != nil {
		return dialog.Plan{}, err
	}
	plan.Add(slices.Concat(a.serverTLSSteps(ctx, host.OwnBackend(d.cfg).Address), authority)...)
	write := c.configStep(server.Owner, config, d.given.mode)
	write.Details = slices.Concat(write.Details, warnings, addressNotes, statusNotes(d.cfg))
	if d.cfg.Failover.Synchronous == "strict" {
		write.Details = append(write.Details, "WARNING: with failover.synchronous: strict, all commits wait until a standby has joined")
	}
	if names := found.Settings["synchronous_standby_names"]; names != "" && d.cfg.Failover.Synchronous.Required() {
		write.Details = append(write.Details, fmt.Sprintf("WARNING: failover.synchronous replaces the server's synchronous_standby_names (%s), "+
			"but has no effect while that lists a receiver outside the cluster", names))
	}
	plan.Add(server.HandOver(a.file), write, host.StartService(awaitPrimary))
	agentLeavesUnit := d.cfg.Failover.Mode == failover.ModeManaged && d.cfg.Agent.StartCommand == ""
	if needsRestart(found) && agentLeavesUnit && member.PackageUnit.MatchString(server.Unit) {
		plan.Add(c.restartUnderAgent(server.Unit, first.name))
	}
	return plan, nil
}

// restartUnderAgent returns the step that takes the server out of its package's unit. The first restart cannot do that,
// because the member needs its settings to reach the server. A failure leaves a working cluster, whose status has the advice.
func (c *Init) restartUnderAgent(unit, backend string) dialog.Step {
	return dialog.Step{
		Title:   "Let pgproxy restart PostgreSQL once more",
		Details: []string{"this takes the server out of " + unit + ", where a package update would stop it"},
		Do: func(ctx context.Context) error {
			local, err := host.LocalMember()
			if err != nil {
				return err
			}
			defer local.Close()
			err = dialog.During(ctx, "pgproxy is restarting "+backend, func() error {
				_, err := local.Cluster(pcp.MainCluster).Restart(ctx, pcp.RestartOptions{}, func(pcp.Event) error { return nil })
				return err
			})
			if err != nil {
				c.Printf("Warning: %v. Run pgproxy restart before the next update of PostgreSQL.\n", err)
			} else {
				// The unit's stop command has found no server, so systemd would call the host degraded. An unloaded unit has not failed.
				_, _ = host.Systemctl(ctx, "reset-failed", unit)
			}
			return ctx.Err()
		},
	}
}

// checkNoMember returns an error if the state directory belongs to a member. An interrupted init leaves only the
// permission to create a cluster there.
func checkNoMember() error {
	entries, _ := os.ReadDir(host.StateDirectory) // A missing directory has no state.
	if slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() != watchdog.PermissionFile && e.Name() != "lost+found" }) {
		return fmt.Errorf("this host belongs to a cluster, or did so: %s is not empty; if that cluster is gone, move the directory away", host.StateDirectory)
	}
	return nil
}

// checkOwnPrimary returns an error if the data directory shows that the server cannot be the first primary.
func checkOwnPrimary(s *host.Server) error {
	has := func(name string) bool { return hostfs.Exists(filepath.Join(s.DataDirectory, name)) }
	switch {
	case !has("PG_VERSION"):
		return fmt.Errorf("%s has no database cluster; create one with pg_createcluster, postgresql-%d-setup initdb or initdb", s.DataDirectory, s.Version)
	case has("standby.signal") || has("recovery.signal"):
		return errStandby
	case has("patroni.dynamic.json"):
		return fmt.Errorf("the server is managed by Patroni, because %s has a file patroni.dynamic.json; see migrate-patroni.md", s.DataDirectory)
	}
	return nil
}

var errStandby = errors.New("the server on this host is a standby or in recovery; run pgproxy init on the primary's host")

// ensureRunning starts a stopped server, with a plan of its own, because the real plan depends on the server's
// answers. It first waits for a restart that an interrupted run has left to systemd.
func (c *Init) ensureRunning(ctx context.Context, s *host.Server) error {
	if s.Unit != "" {
		if err := dialog.Await(ctx, host.ServiceTimeout, func(ctx context.Context) error {
			jobs, err := host.Systemctl(ctx, "list-jobs", "--no-legend", s.Unit)
			if err == nil && strings.Contains(jobs, s.Unit) {
				err = errors.New("systemd is starting or stopping " + s.Unit)
			}
			return err
		}); err != nil {
			return err
		}
	}
	if s.Running(ctx) {
		return nil
	}
	if c.DryRun {
		return fmt.Errorf("the server in %s is not running, and the plan depends on its settings; start it first", s.DataDirectory)
	}
	return c.Dialog.Run(ctx, dialog.Plan{
		Heading: "PostgreSQL is not running. Before it shows the rest of its plan, pgproxy init will:",
		Steps:   []dialog.Step{{Title: "Start PostgreSQL in " + s.DataDirectory, Do: s.Start}},
	})
}

// configStep returns the step that writes the secret, the permission to create the cluster, and the configuration.
func (c *Init) configStep(owner hostfs.Owner, config string, mode fs.FileMode) dialog.Step {
	return dialog.Step{
		Title:   "Write a new " + host.SecretFile + ", and " + host.ConfigFile,
		Details: strings.Split(strings.TrimSpace(strings.TrimPrefix(config, initHeader)), "\n"),
		Do: func(context.Context) error {
			if err := hostfs.WriteFile(host.SecretFile, []byte(c.Secret+"\n"), owner, 0o600); err != nil {
				return err
			}
			if err := errors.Join(host.ForgetShared(host.StateDirectory), permitNewCluster(host.StateDirectory, owner)); err != nil {
				return err
			}
			return hostfs.WriteFile(host.ConfigFile, []byte(config), hostfs.Owner{GID: owner.GID}, mode)
		},
	}
}

// permitNewCluster lets the member create a cluster. The permission must survive a power failure if the configuration does.
func permitNewCluster(dataDir string, owner hostfs.Owner) error {
	if err := errors.Join(hostfs.GiveDirectory(dataDir, owner), owner.Remove(filepath.Join(dataDir, watchdog.PermissionFile))); err != nil {
		return err
	}
	return owner.As(func() error { return errors.Join(watchdog.PermitNewCluster(dataDir), atomicfile.SyncDir(dataDir)) })
}

// awaitPrimary returns nil once the cluster has a primary that clients can write to.
func awaitPrimary(ctx context.Context, local *pcp.Client) error {
	nodes, err := local.Nodes(ctx)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(nodes, func(n pcp.Node) bool { return n.Role == "primary" && n.Status == "up" }) {
		return errors.New("the cluster has no primary; pgproxy status shows the reason")
	}
	return nil
}

// printNext describes the cluster, and prints the commands for the hosts that a failover still needs.
func (c *Init) printNext(ctx context.Context, first firstHost, cfg *configs.Config) error {
	local, err := host.LocalMember()
	if err != nil {
		return err
	}
	defer local.Close()
	w, err := local.Watchdog(ctx)
	if host.IgnoreCutOff(err) != nil {
		return err
	}
	var members []string
	for _, m := range w.Members {
		if host.IsMember(m) {
			members = append(members, m.Name)
		}
	}
	var commands string
	missing := []string{"second", "third"}[min(max(len(members), 1), 3)-1:]
	if c.Scripted { // A token is a secret. The script gets one from pgproxy token.
		missing = nil
	}
	for _, which := range missing {
		if err := dialog.Await(ctx, host.ServiceTimeout, func(ctx context.Context) error {
			token, err := local.JoinToken(ctx, 0)
			if err == nil {
				commands += fmt.Sprintf("    sudo %s    # on the %s host\n", token.Command, which)
			}
			return err
		}); err != nil {
			return fmt.Errorf("the cluster is running, but pgproxy token is %w", err)
		}
	}
	entry := first.address.String()
	if i := slices.IndexFunc(cfg.VIP, func(v vip.Config) bool { return v.Role == "" || v.Role == vip.RolePrimary }); i >= 0 {
		entry, _, _ = strings.Cut(cfg.VIP[i].Address, "/")
	}
	_, port, _ := net.SplitHostPort(cfg.Listen.Address)
	c.Conclude("\nThe cluster is running. Clients connect to %s, port %s.\n", entry, port)
	if len(members) > 1 {
		c.Printf("Its members are %s. \"pgproxy status\" shows their state.\n", strings.Join(members, ", "))
	}
	if len(missing) == 0 {
		return nil
	}
	c.Printf("To survive the loss of any host, it needs %s. Install PostgreSQL and pgproxy there, and run:\n\n%s\n"+
		"Each token admits one host within an hour. \"sudo pgproxy token\" prints another.\n", []string{1: "one more", 2: "two more"}[len(missing)], commands)
	if cfg.Site != "" {
		c.Printf("Add --site %s on a host at this site. At another site, add its name with --site, and its virtual IP with --vip.\n", cfg.Site)
	}
	c.Printf("\nThen read \"Before production\" in the manual: /usr/share/doc/pgproxy/docs/production.md\n")
	return nil
}
