package local

import (
	"cmp"
	"context"
	"log/slog"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/postgres/loginlog"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

// Config describes the local server. Connect, LogFile, the commands and the timeouts are the keys of the same
// names in the agent section.
type Config struct {
	Backend  string // backend name of the server
	Paths    pgupgrade.Paths
	StateDir string // directory of the agent's own files, or "" if it has none
	OnDRBD   bool   // true if the data directory is on a DRBD disk

	Connect, LogFile          string
	StartCommand, StopCommand string
	Timeout, StopTimeout      time.Duration

	BeforeStart  func(context.Context) // called just before the server is launched
	Disconnected func()                // called when the server has closed the persistent connection
}

// Server is the PostgreSQL server on this host. It is safe for concurrent use.
type Server struct {
	Conn     *PersistentConn // connection for inspections and other short queries
	AutoConf *autoconf.File

	cfg       Config
	log       *slog.Logger
	logins    loginlog.Log
	meter     pgproc.Meter
	paths     atomic.Pointer[pgupgrade.Paths] // never nil
	logPath   atomic.Pointer[string]          // never nil
	layout    atomic.Pointer[Layout]          // never nil
	hostStops atomic.Bool                     // see ExpectShutdown
}

// New returns a Server. It opens no files or connections.
func New(cfg Config, log *slog.Logger) *Server {
	s := &Server{cfg: cfg, log: log}
	s.Conn = &PersistentConn{open: s.openPersistent}
	s.AutoConf = autoconf.New(s.DataDir, s.Conn, log)
	s.UsePaths(cfg.Paths, cfg.LogFile)
	s.UseLayout(&Layout{})
	return s
}

// Paths returns the data directory, the configuration file and the programs that the server has now.
func (s *Server) Paths() pgupgrade.Paths { return *s.paths.Load() }

// LogFile returns the value that agent.log_file has for the server now.
func (s *Server) LogFile() string { return *s.logPath.Load() }

// UsePaths replaces the paths and LogFile after a major upgrade.
func (s *Server) UsePaths(p pgupgrade.Paths, logFile string) {
	s.logPath.Store(&logFile)
	s.paths.Store(&p)
}

// DataDir returns the data directory with symbolic links resolved. The server's processes have this path as
// their working directory, and a rebuild renames this path.
func (s *Server) DataDir() string { return disk.Resolve(s.Paths().Data) }

// WALDir returns the path of pg_wal.
func (s *Server) WALDir() string { return filepath.Join(s.DataDir(), "pg_wal") }

// ConfigFile returns the path of postgresql.conf if it is configured or lies outside the data directory.
// Otherwise it returns "".
func (s *Server) ConfigFile() string {
	if s.Paths().Config != "" {
		return s.Paths().Config
	}
	l := s.Layout()
	if l.ConfigFile == "" || filepath.Dir(l.ConfigFile) == s.Paths().Data || filepath.Dir(l.ConfigFile) == s.DataDir() {
		return ""
	}
	return l.ConfigFile
}

// FileSettings returns the settings in postgresql.conf and postgresql.auto.conf.
func (s *Server) FileSettings() (map[string]string, error) {
	return pgconf.Read(cmp.Or(s.ConfigFile(), filepath.Join(s.DataDir(), "postgresql.conf")), autoconf.Path(s.DataDir()))
}

// ConfigOption returns the postgres option that names the file returned by ConfigFile, or nil if that is "".
func (s *Server) ConfigOption() []string {
	if file := s.ConfigFile(); file != "" {
		return []string{"-c", "config_file=" + file}
	}
	return nil
}

// StateFile returns the path of one of the agent's own files. Without a StateDir it returns "", which names no file.
func (s *Server) StateFile(name string) string {
	if s.cfg.StateDir == "" {
		return ""
	}
	return filepath.Join(s.cfg.StateDir, name)
}
