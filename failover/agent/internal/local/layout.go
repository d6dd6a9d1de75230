package local

import (
	"errors"
	"fmt"
	"path/filepath"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
)

const layoutFile = "server.json"

// Layout holds the paths and settings that were read from the running server. The agent saves them for the
// time when the server is stopped or its data directory is lost.
type Layout struct {
	DataDirectory string            `json:"data_directory"`
	ConfigFile    string            `json:"config_file"`
	HBAFile       string            `json:"hba_file"`
	IdentFile     string            `json:"ident_file"`
	Version       int               `json:"version"` // server_version_num
	Segment       uint64            `json:"segment"` // size of a WAL segment in bytes
	ArchiveMode   string            `json:"archive_mode,omitempty"`
	WALDirectory  string            `json:"wal_directory"`         // target of pg_wal if it is a symbolic link, or ""
	Tablespaces   map[string]string `json:"tablespaces,omitempty"` // tablespace directory by OID
	Startup       *Startup          `json:"startup,omitempty"`     // how the host starts the server; nil if unknown
	// StandbyName is the application_name that the server used as a standby before pgproxy managed it, or ""
	// if it is unknown.
	StandbyName string `json:"standby_name,omitempty"`
	// PrimaryOf is the timeline on which this server was last known to be the primary, or 0 if it was not the
	// primary.
	PrimaryOf uint32 `json:"primary_of,omitempty"`
}

// Layout returns the paths and settings that were last read from the running server. The caller must not change them.
func (s *Server) Layout() *Layout { return s.layout.Load() }

// UseLayout replaces the result of Layout.
func (s *Server) UseLayout(l *Layout) { s.layout.Store(l) }

// SaveLayout writes the layout for the next LoadLayout.
func (s *Server) SaveLayout(l Layout) error { return disk.WriteJSON(s.StateFile(layoutFile), l) }

// LoadLayout uses the saved layout, if there is one.
func (s *Server) LoadLayout() error {
	l, err := disk.ReadJSON[Layout](s.StateFile(layoutFile))
	if l != nil {
		s.UseLayout(l)
	}
	return err
}

// HasConfigFiles reports whether dir contains the configuration files that the server reads from its data
// directory. That always includes postgresql.auto.conf, which initdb creates.
func (l *Layout) HasConfigFiles(dir string) bool {
	if l.DataDirectory == "" {
		// The server has never been seen running, so its files are unknown.
		return true
	}
	for _, file := range []string{l.ConfigFile, l.HBAFile, autoconf.Path(l.DataDirectory)} {
		rel, err := filepath.Rel(l.DataDirectory, file)
		if err == nil && filepath.IsLocal(rel) && !disk.Exists(filepath.Join(dir, rel)) {
			return false
		}
	}
	return true
}

// Share returns the server's configuration files, for a host that joins the cluster.
func (l *Layout) Share() (*invite.Postgres, error) {
	if l.ConfigFile == "" {
		return nil, errors.New("the agent has not connected to its server yet")
	}
	var c invite.Collector
	dir := filepath.Dir(l.ConfigFile)
	sniFiles, err := c.AddHosts(l.ConfigFile, l.DataDirectory)
	err = errors.Join(
		err,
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
		Files: c.Files, Directories: c.Directories, SNIFiles: sniFiles,
	}, nil
}
