package local

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/pgproxy/pgproxy/internal/host/volumes"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

// RecordVolumes saves the mount points of the running server for CheckVolumes.
func (s *Server) RecordVolumes() error { return s.withVolumes(volumes.List.Record) }

// CheckVolumes returns an error if one of the server's volumes is not mounted.
func (s *Server) CheckVolumes() error { return s.withVolumes(volumes.List.Check) }

// withVolumes calls f with the server's volumes and their record. It does nothing on a DRBD disk, which has its own keeper.
func (s *Server) withVolumes(f func(volumes.List, string) error) error {
	if s.cfg.OnDRBD || s.cfg.StateDir == "" {
		return nil
	}
	l := s.Layout() // A rebuild uses these directories even if the data directory has lost its links.
	all, err := volumes.Of("/", s.Paths().Data, append(slices.Collect(maps.Values(l.Tablespaces)), l.WALDirectory, s.ConfigFile())...)
	if err != nil {
		return err
	}
	return f(all, s.StateFile(volumes.RecordFile))
}

// CheckNotHidden returns an error if the server at agent.connect runs in a directory that a later mount has covered.
func (s *Server) CheckNotHidden() error {
	if cfg, err := s.ConnConfig(); err == nil && filepath.IsAbs(cfg.Host) {
		lock, _ := pgproc.ReadLockFile(fmt.Sprintf("%s/.s.PGSQL.%d.lock", cfg.Host, cfg.Port)) // No process has the ID 0.
		link := fmt.Sprintf("/proc/%d/cwd", lock.PID)
		// The link is read last, so that a process that exits meanwhile does not count.
		same := pgproc.SameFile(link, s.DataDir())
		if cwd, _ := os.Readlink(link); cwd == s.DataDir() && !same {
			return fmt.Errorf("the server is running on a copy of %s that a later mount has hidden: unmount that volume, "+
				"or stop the server with kill -INT %d if the volume has the current data", cwd, lock.PID)
		}
	}
	return nil
}
