package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

const (
	// poolerHeader is the first line of a configuration file that Pooler has written.
	poolerHeader = member.WrittenBy + "init --pooler. This pgproxy manages no server.\n"
	// poolerRoleComment marks the role that Pooler has created, and may therefore drop.
	poolerRoleComment = roleComment + " --pooler"
)

// Pooler implements pgproxy init --pooler, which puts a standalone pgproxy in front of this host's server. It changes none
// of the server's files, settings and units. Like Init, it writes the configuration file after every other change.
type Pooler struct{ *Init }

// Run sets up the pooler, or completes an interrupted attempt.
func (c Pooler) Run(ctx context.Context) error {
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
	given, err := c.readKeys()
	if err != nil {
		return err
	}
	var plan dialog.Plan
	if written != nil {
		plan, err = c.resumedPlan(written, given)
	} else {
		plan, written, err = c.plan(ctx, given)
	}
	if err != nil {
		return err
	}
	if err := c.Dialog.Run(ctx, plan); err != nil || c.DryRun {
		return err
	}
	_, port, _ := net.SplitHostPort(written.Listen.Address)
	c.Conclude("\nThe pooler is running. Clients connect to port %s of this host, with their usual roles and passwords.\n", port)
	return nil
}

// writtenPooler returns the configuration of an earlier run, or nil if the host has none.
func writtenPooler() (*configs.Config, error) {
	switch {
	case !hostfs.Exists(host.ConfigFile):
		return nil, nil
	case !strings.HasPrefix(hostfs.ReadText(host.ConfigFile), poolerHeader):
		return nil, fmt.Errorf("this host is already set up: %s exists, and pgproxy init --pooler did not write it", host.ConfigFile)
	}
	return host.ParseConfig(host.ConfigFile)
}

// configuration returns the validated keys for a server that pgproxy reaches at address.
func (c Pooler) configuration(listen, address string, given givenKeys) (mapping, *configs.Config, error) {
	if !plainRole.MatchString(c.MonitorUser) || c.MonitorUser == "all" {
		return nil, nil, fmt.Errorf("--monitor-user needs a name of lowercase letters, digits and underscores, not %q", c.MonitorUser)
	}
	for _, key := range []string{"backends", "agent", "watchdog", "vip", "site"} {
		if given.keys.get(key) != nil {
			return nil, nil, fmt.Errorf("%s: %s: remove this key; the pooler serves this host's server, and belongs to no cluster", c.ConfigFile, key)
		}
	}
	name, _ := os.Hostname() // The validation reports an empty name.
	name, _, _ = strings.Cut(name, ".")
	name = cmp.Or(c.Name, given.keys.text("name"), name)
	file, err := c.withClients(mapping{}.with("name", name).with("listen.address", net.JoinHostPort(listen, "9999")).
		with("backends", []mapping{mapping{}.with("name", name).with("address", address)}).
		with("monitor.user", c.MonitorUser).with("monitor.password_file", host.MonitorPasswordFile))
	if err != nil {
		return nil, nil, err
	}
	file = file.merge(given.keys)
	f := configs.Parse(host.ConfigFile, []byte(render(poolerHeader, file)))
	return file, f.Config, given.invalid(f.Faults)
}

// resumedPlan returns the plan for a host whose configuration file an earlier run has written. It fails if the options ask
// for a change, because that change would be lost without notice.
func (c Pooler) resumedPlan(written *configs.Config, given givenKeys) (dialog.Plan, error) {
	_, wanted, err := c.configuration("*", "127.0.0.1:5432", given)
	if err != nil {
		return dialog.Plan{}, err
	}
	const done = "pgproxy init --pooler has already set up this host"
	changed, _ := configs.Differ(configs.KeysOf(written), configs.KeysOf(wanted))
	changed = slices.DeleteFunc(changed, func(key string) bool {
		list, _, _ := strings.Cut(key, "[")
		return given.keys.get(list) == nil && key != "monitor.user" && (key != "name" || c.Name == "")
	})
	if len(changed) > 0 {
		return dialog.Plan{}, fmt.Errorf("%s, with other options (%s); edit %s, or first run the command with --undo", done, strings.Join(changed, ", "), host.ConfigFile)
	}
	shared, err := host.SharedValues(written)
	if err != nil {
		return dialog.Plan{}, err
	}
	f := configs.ParseShared(host.ConfigFile, []byte(hostfs.ReadText(host.ConfigFile)), shared)
	if len(f.Faults) > 0 {
		return dialog.Plan{}, f.Faults
	}
	has, _ := f.Config.Auth.Networks.ParseOrAll() // Both have been validated.
	added, _ := wanted.Auth.Networks.ParseOrAll()
	if added = slices.DeleteFunc(added, func(n netip.Prefix) bool { return slices.Contains(has, n) }); len(added) > 0 {
		return dialog.Plan{}, fmt.Errorf("%s; to admit further clients, run %s", done, auth.AddCommand(auth.ListedNetworks, has, added...))
	}
	return dialog.Plan{Heading: done + ". It will only:", Steps: []dialog.Step{host.StartService(awaitPrimary)}}, nil
}

// plan inspects a host that has no configuration file, and returns the steps that set it up.
func (c Pooler) plan(ctx context.Context, given givenKeys) (plan dialog.Plan, cfg *configs.Config, err error) {
	server, found, err := c.inspect(ctx)
	if err != nil {
		return plan, nil, err
	}
	l, err := parseListening(found.Settings["listen_addresses"])
	if err != nil {
		return plan, nil, err
	}
	address := net.JoinHostPort(l.local, strconv.Itoa(server.Port))
	file, cfg, err := c.configuration(l.host, address, given)
	if err != nil {
		return plan, nil, err
	}
	if err := errors.Join(checkNoMember(), checkListeners(cfg)); err != nil {
		return plan, nil, err
	}
	a, err := inspectAccess(server, found, cfg)
	if err != nil {
		return plan, nil, err
	}
	if found.HBAEdited {
		return plan, nil, fmt.Errorf("%s has been edited since the server last read it, so its rules may not be in effect; reload the server first", a.file)
	}
	loginNotes, loginErr := checkOwnLogins(ctx, a, address)
	a.pooler, a.listsNetworks, a.rules = true, true, l.narrow(ctx, a.rules)
	config := render(poolerHeader, a.addKeys(file))
	warnings, filesErr := checkFiles(server.Owner, config, given)
	role, roleErr := c.roleStep(server, found, poolerRoleComment)
	clients, clientsErr := a.clientStep()
	if err := errors.Join(loginErr, filesErr, roleErr, clientsErr); err != nil {
		return plan, nil, err
	}
	clients.Details = slices.Concat(l.notes, clients.Details, loginNotes)
	plan.Heading = fmt.Sprintf("pgproxy init --pooler will put pgproxy in front of PostgreSQL %d in %s.\nIt changes no file or setting of that server, and does not restart it.",
		server.Version, server.DataDirectory)
	plan.Add(role, c.triggerStep(server, found), clients)
	plan.Add(server.AdaptService()...)
	plan.Add(dialog.Step{
		Title:   "Write " + host.ConfigFile,
		Details: slices.Concat(strings.Split(strings.TrimSpace(strings.TrimPrefix(config, poolerHeader)), "\n"), warnings, statusNotes(cfg)),
		Do: func(context.Context) error {
			if err := host.ForgetShared(host.StateDirectory); err != nil {
				return err
			}
			return hostfs.WriteFile(host.ConfigFile, []byte(config), hostfs.Owner{GID: server.Owner.GID}, given.mode)
		},
	}, host.StartService(awaitPrimary))
	return plan, cfg, nil
}

// inspect finds this host's server, which must be a running primary.
func (c Pooler) inspect(ctx context.Context) (server *host.Server, found serverState, err error) {
	if server, err = host.FindServer(ctx, c.Server); err != nil {
		return nil, found, err
	}
	if !server.Running(ctx) {
		return nil, found, fmt.Errorf("the server in %s is not running; start it first", server.DataDirectory)
	}
	if found, err = inspectServer(ctx, server); err == nil && found.Standby {
		err = errors.New(`the server on this host is a standby or in recovery; see "A pooler by hand" in installation-by-hand.md`)
	}
	return server, found, err
}
