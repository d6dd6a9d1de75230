package archive

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
)

// errNoCommand means that only a running server could archive a file.
var errNoCommand = errors.New("there is no archive_command, and the agent cannot use an archive_library")

// expand replaces the placeholders of an archive_command, for a file in pg_wal.
func expand(command, name string) string {
	return strings.NewReplacer("%%", "%", "%p", filepath.Join("pg_wal", name), "%f", name).Replace(command)
}

// Drain archives the waiting WAL of a data directory in which no server will run again, oldest first. It stops at the
// first failure, and can be repeated.
func Drain(ctx context.Context, dataDir, command string, environment []string) error {
	names, err := datadir.ReadyFiles(dataDir)
	if err != nil {
		return err
	}
	for _, name := range names {
		if command == "" {
			return errNoCommand
		}
		if err := local.RunShell(ctx, expand(command, name), dataDir, append(environment, "PGDATA="+dataDir), CommandTimeout); err != nil {
			return fmt.Errorf("run archive_command for %s: %w", name, err)
		}
		status := filepath.Join(dataDir, "pg_wal", "archive_status", name)
		if err := disk.Rename(status+".ready", status+".done"); err != nil {
			return err
		}
	}
	return nil
}
