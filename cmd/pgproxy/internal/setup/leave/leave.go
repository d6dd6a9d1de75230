package leave

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
	"github.com/pgproxy/pgproxy/internal/joining/founding"
)

// afterLeave is the suffix of the files and directories that leave has put out of use.
const afterLeave = ".left"

// Command implements pgproxy leave.
type Command struct {
	dialog.Dialog
	Local         bool // change only this host, because the cluster has already removed it or never admitted it
	LoseSlots     bool // see pcp.SwitchoverOptions
	LoseUnlogged  bool // see pcp.SwitchoverOptions
	AcceptPause   bool // see pcp.SwitchoverOptions
	AcceptDefects bool // see pcp.SwitchoverOptions
}

// leaving is the state of one run of pgproxy leave.
type leaving struct {
	*Command
	cfg    *configs.Config
	server *host.Server // nil if the host has none
}

// Run removes this host from its cluster, or continues an interrupted attempt.
func (c *Command) Run(ctx context.Context) error {
	ctx = c.ReportingWaits(ctx)
	unlock, err := host.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	path := host.ConfigFile
	switch {
	case hostfs.Exists(host.LeavingFile):
		path = host.LeavingFile
	case hostfs.Exists(host.ConfigFile):
	case hostfs.Exists(host.ConfigFile + afterLeave):
		c.Conclude("This host has already left its cluster.\n")
		return nil
	default:
		return fmt.Errorf("this host belongs to no cluster: %s does not exist", host.ConfigFile)
	}
	l := &leaving{Command: c}
	if err := l.inspectHost(ctx, path); err != nil {
		return err
	}
	plan := dialog.Plan{Heading: l.cfg.Name + " will stop using its cluster. The other hosts are not changed."}
	switch {
	case path == host.LeavingFile:
	case c.Local:
		err = l.checkAbandoned(ctx)
	default:
		plan, err = l.clusterPlan(ctx)
	}
	if err != nil {
		return err
	}
	plan.Add(l.hostSteps()...)
	if err := c.Dialog.Run(ctx, plan); err != nil || c.DryRun {
		return err
	}
	c.Conclude("\n%s has left the cluster. To join again, run pgproxy token on a member, and the command that it prints on this host.\n", l.cfg.Name)
	return nil
}

func (l *leaving) inspectHost(ctx context.Context, path string) (err error) {
	if l.cfg, err = host.ReadConfig(path); err != nil {
		return err
	}
	a := l.cfg.Agent
	switch {
	case a == nil:
		return nil
	case a.Storage != nil || l.cfg.Failover.Mode != "managed":
		return errors.New(`pgproxy leave does not handle a DRBD disk, or a server that another tool manages; see "Remove a dead host" in administration.md`)
	}
	l.server, err = host.ConfiguredServer(ctx, l.cfg)
	return err
}

// stopServer returns the step after which the local server does not run and cannot start as a primary.
func (l *leaving) stopServer() dialog.Step {
	s := l.server
	return dialog.Step{Title: "Stop PostgreSQL on this host", Do: func(ctx context.Context) error {
		if hostfs.Exists(filepath.Join(s.DataDirectory, "PG_VERSION")) {
			if err := s.Owner.WriteFile(s.DataFile("standby.signal"), nil, 0o600); err != nil {
				return err
			}
		}
		return s.Stop(ctx)
	}}
}

// hostSteps returns the steps that follow the removal of the member.
func (l *leaving) hostSteps() []dialog.Step {
	steps := []dialog.Step{{Title: "Stop the service pgproxy, and keep it and PostgreSQL from starting at boot", Do: func(ctx context.Context) error {
		if err := hostfs.IgnoreMissing(os.Rename(host.ConfigFile, host.LeavingFile)); err != nil {
			return err
		}
		if _, err := host.Systemctl(ctx, "disable", "--now", "pgproxy.service"); err != nil || l.server == nil {
			return err
		}
		return errors.Join(l.server.DisableAtBoot().Do(ctx), host.RemoveDropIns(ctx))
	}}}
	if l.server != nil {
		steps = append(steps, l.retireData())
	}
	forget, keys := dialog.Step{Title: "Delete this host's copy of the cluster state and of the secrets"}, l.keyFiles()
	for _, path := range keys {
		forget.Details = append(forget.Details, "delete "+path+", with which a host can join the cluster or pose as it")
	}
	forget.Details = append(forget.Details, "keep the configuration as "+host.ConfigFile+afterLeave)
	forget.Do = func(context.Context) error { return l.forget(keys) }
	return append(steps, forget)
}

// retireData returns the step that renames the data directory, which lets the host join again.
func (l *leaving) retireData() dialog.Step {
	data := hostfs.Resolved(l.server.DataDirectory)
	step := dialog.Step{Title: "Rename the data directory; delete it yourself when you no longer need it", Do: func(ctx context.Context) error {
		// The agent is gone now, so nothing can start the server again.
		if err := l.stopServer().Do(ctx); err != nil || hostfs.IsMountPoint(data) {
			return err
		}
		err := l.server.SetAside(ctx, afterLeave)
		if errors.Is(err, fs.ErrPermission) {
			l.Printf("The user %s may not rename %s. It can start only as a standby; move it away before this host joins again.\n", l.server.User, data)
			return nil
		}
		return err
	}}
	step.Details = []string{data + " becomes " + hostfs.UnusedName(data, afterLeave)}
	if hostfs.IsMountPoint(data) {
		step.Title, step.Details = "Keep the data directory, which is a mount point, and allow it to start only as a standby", nil
	}
	return step
}

// forget removes what would let the host act as a member, including the result of keyFiles. Renaming the configuration file
// completes the command.
func (l *leaving) forget(keys []string) error {
	c := l.cfg
	var err error
	// A data_dir in another place may hold other files, and the package's may hold a data directory by mistake.
	if c.DataDir == host.StateDirectory && !host.HoldsDataDirectory(c.DataDir) && (c.Agent == nil || !hostfs.IsWithin(hostfs.Resolved(c.Agent.DataDirectory), hostfs.Resolved(c.DataDir))) {
		err = host.ForgetState()
	} else {
		l.Printf("Delete the cluster state in %s yourself.\n", c.DataDir)
	}
	err = errors.Join(err, host.ForgetShared(c.DataDir))
	for _, path := range keys {
		if err := hostfs.Controller(path).Remove(path); err != nil { // It may be on a read-only mount.
			l.Printf("Delete %s yourself, because a host can join the cluster or pose as it with that file (%v).\n", path, err)
		}
	}
	var joined host.Delivery
	_ = json.Unmarshal([]byte(hostfs.ReadText(host.JoinFile)), &joined) // A host that has not used join has no such file.
	secrets := append(joined.Delivered, host.JoinFile, host.FormSecretRecord, founding.PromiseFile, c.Watchdog.SecretFile, c.Monitor.PasswordFile, c.PCP.TokenFile)
	if c.Agent != nil {
		secrets = append(secrets, c.Agent.Replication.PasswordFile)
	}
	for _, path := range secrets {
		if strings.HasPrefix(path, host.ConfigDirectory+"/") {
			err = errors.Join(err, hostfs.Controller(path).Remove(path))
		}
	}
	if err != nil {
		return err
	}
	return errors.Join(os.Rename(host.LeavingFile, host.ConfigFile+afterLeave), atomicfile.SyncDir(host.ConfigDirectory))
}
