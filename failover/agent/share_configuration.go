package agent

import (
	"errors"
	"fmt"
	"path/filepath"

	"github.com/pgproxy/pgproxy/internal/invite"
)

// Configuration returns the configuration files of the local server, for a host that joins the cluster.
func (a *Agent) Configuration() (*invite.Postgres, error) { return a.savedLayout.Load().share() }

// HBAFile returns the path of the server's pg_hba.conf, or "" if the agent has never connected to the server.
func (a *Agent) HBAFile() string { return a.savedLayout.Load().HBAFile }

func (l *layout) share() (*invite.Postgres, error) {
	if l.ConfigFile == "" {
		return nil, errors.New("the agent has not connected to its server yet")
	}
	var c invite.Collector
	dir := filepath.Dir(l.ConfigFile)
	err := errors.Join(
		c.AddSettings(l.ConfigFile),
		c.Add(invite.Include(l.HBAFile), invite.RuleReferences),
		c.Add(invite.IncludeIfExists(l.IdentFile), invite.RuleReferences),
		c.Add(invite.IncludeIfExists(filepath.Join(dir, "environment")), nil),
		c.Add(invite.IncludeIfExists(filepath.Join(dir, "pg_ctl.conf")), nil),
	)
	if err != nil {
		return nil, fmt.Errorf("read the server's configuration: %w", err)
	}
	return &invite.Postgres{
		Major: l.Version / 10000, DataDirectory: l.DataDirectory, ConfigFile: l.ConfigFile, HBAFile: l.HBAFile, IdentFile: l.IdentFile,
		Files: c.Files, Directories: c.Directories,
	}, nil
}
