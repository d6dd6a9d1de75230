package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// ParseShared has PostgreSQL's program read the changed settings of doc from a file of their own. Unlike TryShared, it
// does not touch the server, and so misses a value that only a running server rejects.
func (a *Agent) ParseShared(ctx context.Context, doc *cluster.Shared) error {
	text := ""
	for name, value := range doc.Settings() {
		if slices.Contains(doc.Changed, cluster.PostgresPrefix+name) {
			text += pgconf.FormatLine(name, value)
		}
	}
	dir, err := os.MkdirTemp(a.files.dir, "parse")
	if err != nil {
		return fmt.Errorf("check the settings: %w", err)
	}
	defer os.RemoveAll(dir)
	if err := os.WriteFile(filepath.Join(dir, "postgresql.conf"), []byte(text), 0o600); err != nil {
		return fmt.Errorf("check the settings: %w", err)
	}
	if _, err = a.server.ConfiguredValue(ctx, []string{"-D", dir}, "port"); err == nil {
		return nil
	}
	return errors.New(strings.ReplaceAll(err.Error(), dir+"/", ""))
}
