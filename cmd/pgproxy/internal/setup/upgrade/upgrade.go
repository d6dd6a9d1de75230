package upgrade

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/postgres/pgdata"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
	"github.com/pgproxy/pgproxy/pcp"
)

// An upgradeHost is a host with a server, as pgproxy upgrade prepare and finish find it.
type upgradeHost struct {
	cfg    *configs.Config
	owner  hostfs.Owner
	plan   *pgupgrade.Plan // nil if the host is not prepared
	status pcp.Status
}

// inspectUpgradeHost reads the host's files and the cluster's status. The caller holds the lock.
func inspectUpgradeHost(ctx context.Context) (h upgradeHost, err error) {
	if h.cfg, err = host.ReadConfig(host.ConfigFile); err != nil {
		return h, err
	}
	if h.cfg.Agent == nil {
		return h, errors.New("this host has no server, so an upgrade does not concern it")
	}
	if h.owner, err = host.ServiceOwner(ctx); err != nil {
		return h, err
	}
	if err := h.owner.As(func() (err error) { h.plan, err = pgupgrade.ReadPlan(h.cfg.DataDir); return err }); err != nil {
		return h, err
	}
	local, err := host.LocalMember()
	if err != nil {
		return h, err
	}
	defer local.Close()
	switch h.status, err = local.Status(ctx); {
	case err != nil:
		return h, err
	case h.status.CutOff != nil:
		return h, errors.New("this member is not connected to a majority of the members; see pgproxy status")
	case h.status.Watchdog.Operation != nil:
		return h, fmt.Errorf("the %s has not ended; repeat the command when it has", h.status.Watchdog.Operation.Kind)
	case h.node().Status != "up":
		return h, errors.New("this host's server is not up; see pgproxy status")
	}
	return h, nil
}

// node returns the status of this host's server.
func (h upgradeHost) node() pcp.Node {
	for _, n := range h.status.Nodes {
		if n.Name == host.OwnBackend(h.cfg).Name {
			return n
		}
	}
	return pcp.Node{}
}

// guarded makes the first step fail if the cluster has moved on since the operator saw the plan.
func (h upgradeHost) guarded(steps ...dialog.Step) []dialog.Step {
	first := steps[0].Do
	steps[0].Do = func(ctx context.Context) error {
		now, err := inspectUpgradeHost(ctx)
		if err == nil && now.plan != nil && (h.plan == nil || now.plan.Switched != h.plan.Switched) {
			err = errors.New("the host has changed since the plan was shown")
		}
		if err != nil {
			return err
		}
		return first(ctx)
	}
	return steps
}

// Prepare implements pgproxy upgrade prepare.
type Prepare struct {
	dialog.Dialog
	Version         int
	Set, Unset      []string
	BeforeArchiving string
	DataDirectory   string
	BinDirectory    string
}

// Run prepares this host, or replaces an earlier preparation.
func (c *Prepare) Run(ctx context.Context) error {
	unlock, err := host.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	h, err := inspectUpgradeHost(ctx)
	if err != nil {
		return err
	}
	if h.plan != nil && (h.plan.Switched || h.plan.To != c.Version) {
		return fmt.Errorf("the upgrade to PostgreSQL %d is not finished on this host; run pgproxy upgrade finish first", h.plan.To)
	}
	old, err := host.ConfiguredServer(ctx, h.cfg)
	if err != nil {
		return err
	}
	plan, err := c.newPlan(ctx, h, old)
	if err != nil {
		return err
	}
	steps, err := c.steps(h, old, plan)
	if err != nil {
		return err
	}
	heading := fmt.Sprintf("pgproxy will prepare %s for PostgreSQL %d. The running server is not affected.", h.cfg.Name, c.Version)
	if err := c.Dialog.Run(ctx, dialog.Plan{Heading: heading, Steps: h.guarded(steps...)}); err != nil || c.DryRun {
		return err
	}
	c.Printf("\n%s is prepared. When all hosts are, run: sudo pgproxy upgrade %d\n", h.cfg.Name, c.Version)
	return nil
}

var settingName = regexp.MustCompile(`^[a-z_][a-z0-9_.]*$`)

// newPaths derives the new version's paths from those of the old server and the flags.
func (c *Prepare) newPaths(ctx context.Context, old *host.Server) (p pgupgrade.Paths) {
	from, to := strconv.Itoa(old.Version), strconv.Itoa(c.Version)
	renumber := func(path string) string {
		return regexp.MustCompile(`(\D)`+from+`(\.\d+)?/`).ReplaceAllString(path, "${1}"+to+"/")
	}
	if p.Bin = renumber(old.BinDirectory); p.Bin == old.BinDirectory {
		p.Bin = "/usr/pgsql-" + to + "/bin" // Red Hat's own packages cannot be installed side by side.
	}
	p.Data = strings.Replace(old.DataDirectory, "/"+from+"/", "/"+to+"/", 1)
	parent := filepath.Dir(p.Data)
	for !hostfs.Exists(parent) {
		parent = filepath.Dir(parent)
	}
	// Below /usr and /etc, the service can write only next to the old data directory.
	if p.Data == old.DataDirectory || !old.Owner.CanWrite(ctx, parent) || len(host.WritableDirectories(p.Data, "")) > 0 {
		p.Data = pgupgrade.Sibling(old.DataDirectory, old.Version, c.Version)
	}
	p.Data, p.Bin = filepath.Clean(cmp.Or(c.DataDirectory, p.Data)), filepath.Clean(cmp.Or(c.BinDirectory, p.Bin))
	if p.Config = filepath.Join(p.Data, filepath.Base(old.ConfigFile)); filepath.Dir(old.ConfigFile) != old.DataDirectory {
		p.Config = strings.Replace(old.ConfigFile, "/"+from+"/", "/"+to+"/", 1)
	}
	return p
}

// findNew returns the server of the new version, which has no data yet.
func findNew(ctx context.Context, old *host.Server, p *pgupgrade.Plan) (*host.Server, error) {
	return host.FindServer(ctx, host.ServerFlags{DataDirectory: p.New.Data, ConfigFile: p.New.Config, BinDirectory: p.New.Bin, User: old.User, Superuser: old.Superuser})
}

// newPlan returns the plan for the flags, or the reason why this host cannot be upgraded.
func (c *Prepare) newPlan(ctx context.Context, h upgradeHost, old *host.Server) (*pgupgrade.Plan, error) {
	p := &pgupgrade.Plan{
		From: old.Version, To: c.Version, Old: pgupgrade.Paths{Data: old.DataDirectory, Config: old.ConfigFile, Bin: old.BinDirectory},
		New: c.newPaths(ctx, old), Set: map[string]string{}, BeforeArchiving: c.BeforeArchiving,
	}
	if h.cfg.Agent.Paths() != p.Old || h.cfg.Agent.Storage != nil || h.cfg.Agent.StartCommand != "" {
		return nil, errors.New("an upgrade needs agent.data_directory, agent.config_file and agent.bin_directory, " +
			"and neither agent.storage nor agent.start_command" + pgupgrade.Manual)
	}
	// Only Debian's directory is known to hold nothing but the server's files, and is deleted in the end.
	if dir := p.Old.ConfigDirectory(); dir != "" && filepath.Dir(dir) != fmt.Sprint("/etc/postgresql/", p.From) {
		return nil, fmt.Errorf("%s is neither in the data directory nor in Debian's place%s", p.Old.Config, pgupgrade.Manual)
	}
	if err := p.CheckPaths(); err != nil {
		return nil, err
	}
	if !hostfs.Exists(filepath.Join(p.New.Bin, "pg_upgrade")) {
		return nil, fmt.Errorf("%s has no pg_upgrade; install PostgreSQL %d first, or name its programs with --bin-directory", p.New.Bin, p.To)
	}
	next, err := findNew(ctx, old, p)
	if err != nil {
		return nil, err
	}
	if next.Version != p.To {
		return nil, fmt.Errorf("%s has PostgreSQL %d; name the programs of %d with --bin-directory", p.New.Bin, next.Version, p.To)
	}
	if err := next.CheckPrograms(); err != nil {
		return nil, err
	}
	for _, text := range c.Set {
		name, value, found := strings.Cut(text, "=")
		if !found {
			return nil, fmt.Errorf("--set %s: want NAME=VALUE", text)
		}
		p.Set[strings.ToLower(strings.TrimSpace(name))] = value
	}
	for _, name := range c.Unset {
		p.Unset = append(p.Unset, strings.ToLower(name))
	}
	for _, name := range slices.AppendSeq(slices.Clone(p.Unset), maps.Keys(p.Set)) {
		if !settingName.MatchString(name) || pgconf.BelongsToHost(name) || pgconf.BelongsToRole(name) {
			return nil, fmt.Errorf("an upgrade cannot change the setting %q", name)
		}
	}
	return p, nil
}

// steps returns the steps that carry out the preparation.
func (c *Prepare) steps(h upgradeHost, old *host.Server, p *pgupgrade.Plan) (steps []dialog.Step, err error) {
	from, to := p.Old.ConfigDirectory(), p.New.ConfigDirectory()
	data := p.New.Data
	if h.plan == nil && hostfs.Exists(to) { // The package has created a cluster.
		data = cmp.Or(host.SettingIn(p.New.Config, "data_directory"), data)
		if err := h.owner.As(func() error { return pgdata.CheckUnused(data) }); err != nil {
			return nil, fmt.Errorf("the cluster in %s may have data, because %w; remove it with pg_dropcluster if you do not need it", to, err)
		}
		steps = append(steps, dialog.Step{Title: "Remove the unused cluster in " + data, Do: func(ctx context.Context) error {
			return h.dropCluster(ctx, strconv.Itoa(p.To), filepath.Base(to))
		}})
	}
	if hostfs.Exists(p.New.Data) && (len(steps) == 0 || data != p.New.Data) {
		if files, err := hostfs.CallAs(h.owner, os.ReadDir, p.New.Data); err != nil || len(files) > 0 {
			return nil, fmt.Errorf("%s exists already; move it elsewhere, or use --data-directory", p.New.Data)
		}
		steps = append(steps, dialog.Step{Title: "Remove the empty directory " + p.New.Data, Do: func(context.Context) error { // of an rpm package
			return h.owner.As(func() error { return os.Remove(p.New.Data) })
		}})
	}
	if old.StartsAutomatically() {
		steps = append(steps, old.DisableAtBoot())
	}
	step := dialog.Step{Title: "Copy " + from + " to " + to, Details: []string{"the programs are in " + p.New.Bin, "the data will be in " + p.New.Data}}
	if from == "" {
		step.Title = "Record the upgrade, which will copy the configuration files with the data"
	}
	var wal string
	if _ = h.owner.As(func() error { wal = p.NewWAL(); return nil }); wal != "" { // A failure recurs in the step.
		step.Details = append(step.Details, "the WAL will be in "+wal)
	}
	if h.plan != nil {
		step.Details = append(step.Details, "this replaces the files and the options of the earlier preparation")
	}
	for _, name := range slices.Sorted(maps.Keys(p.Set)) {
		step.Details = append(step.Details, "set "+strings.TrimSpace(pgconf.FormatLine(name, p.Set[name])))
	}
	for _, name := range p.Unset {
		step.Details = append(step.Details, "omit "+name)
	}
	step.Do = func(ctx context.Context) error { return h.copyConfiguration(ctx, p) }
	guard := dialog.Step{Title: fmt.Sprintf("Keep systemd from starting PostgreSQL %d", p.To), Do: func(ctx context.Context) error {
		next, err := findNew(ctx, old, p)
		if err != nil {
			return err
		}
		return next.GuardUnits(ctx)
	}}
	return append(steps, step, guard), nil
}

// dropCluster removes one of Debian's clusters. pg_dropcluster deletes the paths that the cluster's files and links name,
// so it must not run as root.
func (h upgradeHost) dropCluster(ctx context.Context, version, name string) error {
	if _, err := host.Systemctl(ctx, "disable", "--now", "postgresql@"+version+"-"+name+".service"); err != nil {
		return err
	}
	if _, err := hostfs.Execute(h.owner.Command(ctx, "pg_dropcluster", "--stop", version, name)); err != nil {
		return fmt.Errorf("%w; remove the cluster with pg_dropcluster yourself", err)
	}
	_, err := host.Systemctl(ctx, "daemon-reload")
	return err
}

// copyConfiguration creates the new version's configuration directory if it has one, and records the plan.
func (h upgradeHost) copyConfiguration(ctx context.Context, p *pgupgrade.Plan) error {
	from, to := p.Old.ConfigDirectory(), p.New.ConfigDirectory()
	var source string
	complete := func() error {
		p.Source = source
		return p.Write(h.cfg.DataDir)
	}
	err := h.owner.As(func() (err error) {
		// The incomplete plan tells a repeated run that the directory is pgproxy's.
		if err := p.Write(h.cfg.DataDir); err != nil {
			return err
		}
		source, err = p.Digest()
		if err = errors.Join(err, os.MkdirAll(filepath.Dir(p.New.Data), 0o755)); err != nil {
			return err
		}
		if to == "" {
			return complete()
		}
		return errors.Join(os.RemoveAll(to), os.MkdirAll(filepath.Dir(to), 0o755))
	})
	if err != nil {
		return fmt.Errorf("as the server's user: %w", err)
	}
	if to == "" {
		return nil
	}
	if _, err := hostfs.Execute(h.owner.Command(ctx, "cp", "-aT", from, to)); err != nil {
		return err
	}
	if _, err := hostfs.Execute(h.owner.Command(ctx, "sync", "--file-system", to)); err != nil {
		return err
	}
	return h.owner.As(func() error {
		if err := p.ConvertFiles(to); err != nil {
			return err
		}
		return complete()
	})
}

// probeWait covers several probes at the default health.interval.
const probeWait = 5 * time.Second

// Finish implements pgproxy upgrade finish.
type Finish struct {
	dialog.Dialog
	LoseWAL bool
}

// Run removes the directories that this host no longer needs, or continues an interrupted attempt.
func (c *Finish) Run(ctx context.Context) error {
	unlock, err := host.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	// Just after the upgrade, this member's last probe may predate the standby's connection.
	var h upgradeHost
	unprotected := dialog.Await(ctx, probeWait, func(ctx context.Context) error {
		if h, err = inspectUpgradeHost(ctx); err == nil && h.plan != nil && !slices.ContainsFunc(h.status.Nodes, host.IsStreaming) {
			return errors.New("no standby streams, so the old directories may still be needed; see pgproxy status")
		}
		return nil
	})
	if err = errors.Join(err, unprotected); err != nil {
		return err
	}
	if h.plan == nil {
		c.Printf("No upgrade was prepared on this host, so there is nothing to finish.\n")
		return nil
	}
	dirs := append(h.plan.Leftovers(h.cfg.Agent.Paths()), pgupgrade.Directory(h.cfg.DataDir))
	archiving, err := c.archiveSteps(h)
	if err = errors.Join(err, h.checkUnused(ctx, dirs)); err != nil {
		return err
	}
	p, plan := h.plan, dialog.Plan{Heading: fmt.Sprintf("pgproxy will give up the upgrade of %s to PostgreSQL %d.", h.cfg.Name, h.plan.To), Steps: archiving}
	if p.Switched && h.cfg.Agent.Paths() == p.New {
		plan.Heading = fmt.Sprintf("pgproxy will finish the upgrade of %s to PostgreSQL %d.", h.cfg.Name, p.To)
		plan.Add(dialog.Step{Title: "Write the new paths to " + host.ConfigFile, Do: func(context.Context) error { return c.writePaths(p) }})
	}
	plan.Add(dialog.Step{Title: "Delete these directories", Details: dirs, Do: func(context.Context) error {
		return h.owner.As(func() error {
			for _, dir := range dirs {
				if err := os.RemoveAll(dir); err != nil {
					return err
				}
			}
			return nil
		})
	}})
	plan.Steps = h.guarded(plan.Steps...)
	if err := c.Dialog.Run(ctx, plan); err != nil || c.DryRun {
		return err
	}
	c.Printf("\n%s is done. Run the same command on each other host that has a server.\n", h.cfg.Name)
	return nil
}

// writePaths edits pgproxy.yaml. It changes nothing unless the result names the new server.
func (c *Finish) writePaths(p *pgupgrade.Plan) error {
	text := withNewPaths(hostfs.ReadText(host.ConfigFile), p)
	if !namesServer(text, p.New) {
		return fmt.Errorf("set agent.data_directory to %s, agent.config_file to %s and agent.bin_directory to %s yourself", p.New.Data, p.New.Config, p.New.Bin)
	}
	return hostfs.EditFile(host.ConfigFile, func(string) string { return text })
}

// withNewPaths returns the text of pgproxy.yaml after an upgrade. The server's user writes the plan, so the text stays
// as it is unless the plan's old paths are those of its server.
func withNewPaths(text string, p *pgupgrade.Plan) string {
	if namesServer(text, p.Old) {
		return p.Rewrite(text)
	}
	return text
}

// namesServer reports whether the text of pgproxy.yaml has the given paths of the server.
func namesServer(text string, paths pgupgrade.Paths) bool {
	f := configs.Parse(host.ConfigFile, []byte(text))
	return f.Config != nil && f.Config.Agent != nil && f.Config.Agent.Paths() == paths
}
