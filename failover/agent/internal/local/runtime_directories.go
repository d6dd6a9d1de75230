package local

import (
	"os"
	"path/filepath"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// CreateRuntimeDirectories creates the missing directories for the server's sockets and temporary statistics, as
// pg_ctlcluster does. They are usually in /run, which a boot empties. A failure is only logged, because
// agent.start_command may create them with more privileges.
func (s *Server) CreateRuntimeDirectories() {
	// The server reports files that cannot be read.
	settings, _ := s.FileSettings()
	create := func(dir string, mode os.FileMode) {
		if !filepath.IsAbs(dir) {
			return
		}
		if err := createDirectory(filepath.Clean(dir), mode); err != nil {
			s.log.Warn("could not create a directory that the server needs; create it at boot with tmpfiles.d", "err", err)
		}
	}
	for _, dir := range pgconf.Elements(settings["unix_socket_directories"]) {
		create(dir, 0o775)
	}
	if cfg, err := s.ConnConfig(); err == nil { // The command line may name this directory.
		create(cfg.Host, 0o775)
	}
	create(settings["stats_temp_directory"], 0o750)
}

// createDirectory is like os.MkdirAll, but ignores the service's umask, which would keep other users from the sockets.
func createDirectory(dir string, mode os.FileMode) error {
	if dir == "/" || disk.Exists(dir) {
		return nil
	}
	if err := createDirectory(filepath.Dir(dir), 0o755); err != nil {
		return err
	}
	if err := os.Mkdir(dir, mode); err != nil {
		return err
	}
	return os.Chmod(dir, mode)
}
