package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/configs/importer"
	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/host/secretfile"
)

// maxImportFile is the size limit of each imported file, in bytes. A userlist.txt with 50,000 SCRAM verifiers fits.
const maxImportFile = 8 << 20

// importCommand implements pgproxy import, which converts a pgpool-II or PgBouncer configuration.
type importCommand struct {
	Source string            // path of pgpool.conf or pgbouncer.ini
	Others map[string]string // paths of companion files, by base name
	Output string            // output directory
	Force  bool              // overwrite existing files, but keep the existing secrets
	Stdout io.Writer
}

func newImportCommand() *cobra.Command {
	var c importCommand
	cmd := &cobra.Command{
		Use:   "import FILE...",
		Short: "Convert a pgpool-II or PgBouncer configuration",
		Long: `Convert pgpool.conf or pgbouncer.ini to a pgproxy configuration. The command also reads the
files that belong to them: pool_hba.conf, pool_passwd and pgpool_node_id for pgpool-II, or
userlist.txt, the HBA file and included files for PgBouncer.

For a cluster, the output has one directory per host, with the files for /etc/pgproxy on that
host. New secrets are generated. The summary begins with the differences in behavior, and the
comments in pgproxy.yaml name the original settings.

If an output file already exists and --force is not given, nothing is written and the exit
status is 1.`,
		Example: `  pgproxy import /etc/pgpool2/pgpool.conf
  pgproxy import --output /root/pgproxy /etc/pgbouncer/pgbouncer.ini`,
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := c.parseArgs(args); err != nil {
				return err
			}
			c.Stdout = cmd.OutOrStdout()
			return c.Run()
		},
	}
	cmd.Flags().StringVarP(&c.Output, "output", "o", "pgproxy-import", "output directory; created if it does not exist")
	cmd.Flags().BoolVar(&c.Force, "force", false, "overwrite existing files, but keep the existing secrets")
	return cmd
}

// companions are the names of files that accompany a pgpool.conf or pgbouncer.ini. The importer finds them in
// the same directory, or they can be given on the command line. So can a user list with another name in .txt.
var companions = []string{"pool_hba.conf", "pool_passwd", "pcp.conf", "pgpool_node_id", "userlist.txt", "pg_hba.conf", "hba.conf"}

// parseArgs splits the command line's files into the main configuration file and its companions.
func (c *importCommand) parseArgs(files []string) error {
	c.Source, c.Others = "", make(map[string]string)
	for _, file := range files {
		switch name := filepath.Base(file); {
		case slices.Contains(companions, name), len(files) > 1 && filepath.Ext(name) == ".txt":
			c.Others[name] = file
		case c.Source != "":
			return usageError{fmt.Errorf("%s and %s are separate configurations; import one at a time", c.Source, file)}
		default:
			c.Source = file
		}
	}
	if c.Source == "" {
		return usageError{errors.New("no input file given; specify a pgpool.conf or pgbouncer.ini")}
	}
	return nil
}

// Run writes the files and prints a summary. Unless Force is set, it writes nothing if any of the files
// exists.
func (c *importCommand) Run() error {
	read := func(path string) ([]byte, error) { return inputlimit.ReadFile(path, maxImportFile) }
	result, err := importer.Import(c.Source, importer.Options{ReadFile: read, Secret: c.secret, Others: c.Others})
	if err != nil {
		return err
	}
	files := map[string]importer.File{filepath.Join(c.Output, result.Roles.Name): result.Roles}
	for _, file := range result.ClusterRoles {
		files[filepath.Join(c.Output, file.Name)] = file
	}
	for _, host := range result.Hosts {
		for _, file := range host.Files {
			files[filepath.Join(c.Output, host.Name, file.Name)] = file
		}
	}
	for _, path := range slices.Sorted(maps.Keys(files)) {
		if _, err := os.Lstat(path); !c.Force && err == nil {
			return fmt.Errorf("%s already exists; use --force to overwrite it, or --output to choose another directory", path)
		}
	}
	for path, file := range files {
		if err := writeImported(path, file); err != nil {
			return err
		}
	}
	if _, err := io.WriteString(c.Stdout, c.summary(result)); err != nil {
		return fmt.Errorf("print summary: %w", err)
	}
	return nil
}

// secret returns the secret with this name from an earlier import, or a new one. An existing secret is reused
// because members and roles may already use it.
func (c *importCommand) secret(name string) string {
	// Glob fails only if the directory name contains pattern syntax.
	earlier, _ := filepath.Glob(filepath.Join(c.Output, "*", name))
	for _, path := range append(earlier, filepath.Join(c.Output, name)) {
		if text, err := secretfile.Read(path); err == nil {
			return text
		}
	}
	return newSecret()
}

// writeImported writes a file and its directory.
func writeImported(path string, file importer.File) error {
	mode := fs.FileMode(0o644)
	if file.Secret {
		mode = 0o600
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return atomicfile.Write(path, file.Data, mode)
}

// summary describes how the settings were converted, which files were written, and what to do next.
func (c *importCommand) summary(r *importer.Result) string {
	var b strings.Builder
	taken := 0
	for _, n := range r.Notes {
		if n.Verdict == importer.Taken {
			taken++
		}
	}
	fmt.Fprintf(&b, "%s: imported %d non-default settings of %s. The comments in pgproxy.yaml list them.\n", c.Source, taken, r.Product)
	for _, group := range importer.Groups {
		notes := group.Of(r.Notes)
		if len(notes) == 0 {
			continue
		}
		fmt.Fprintf(&b, "\n%s\n", group.Title)
		for _, n := range notes {
			if group.Verdict == importer.NotNeeded {
				fmt.Fprintf(&b, "  %s\n", n.Short())
			} else {
				fmt.Fprintf(&b, "  %s: %s\n", n.Place, n.Short())
			}
		}
	}
	setup := "pgproxy setup-sql"
	if r.Agents {
		setup += " --replication " + importer.ReplicationRole
	}
	fmt.Fprintf(&b, "\nWritten to %s:\n", c.Output)
	fmt.Fprintf(&b, "  %-24s run on the primary, after %s\n", r.Roles.Name, setup)
	for _, name := range slices.Sorted(maps.Keys(r.ClusterRoles)) {
		fmt.Fprintf(&b, "  %-24s run on the primary of the cluster %s, after %s\n", r.ClusterRoles[name].Name, name, setup)
	}
	for _, host := range r.Hosts {
		where := "copy to /etc/pgproxy"
		if host.Name != "" {
			where += " on " + host.Name
		}
		if host.Name != "" && host.Name == r.This {
			where += ", which is this host"
		}
		fmt.Fprintf(&b, "  %-24s %s\n", filepath.Join(host.Name, "*"), where)
	}
	b.WriteString("\nFor the next steps, see docs/migrate-pgpool.md or docs/migrate-pgbouncer.md.\n")
	return b.String()
}
