package agent

import (
	"cmp"
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/check"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
)

// Lack is a missing prerequisite of the agent.
type Lack struct {
	Key  string // configuration key that the prerequisite belongs to
	Text string
}

// missingPrograms returns the programs of PostgreSQL that the agent cannot run, and the abilities that they are for.
func (c Config) missingPrograms() (missing []string, blocks cluster.Ability) {
	for _, p := range readiness.Programs(c.Storage != nil) {
		if _, err := exec.LookPath(filepath.Join(c.BinDirectory, p.Name)); err != nil {
			missing, blocks = append(missing, p.Name), blocks|p.Blocks
		}
	}
	return missing, blocks
}

// Lacks returns the missing prerequisites that can be found without a server: missing binaries and files, and
// invalid libpq options.
func (c Config) Lacks() []Lack {
	var all []Lack
	if missing, _ := c.missingPrograms(); len(missing) > 0 {
		all = append(all, Lack{"agent.bin_directory", "cannot run " + strings.Join(missing, ", ") + installAdvice(c.BinDirectory, missing)})
	}
	if len(c.RebuildCommand) > 0 {
		if _, err := exec.LookPath(c.RebuildCommand[0]); err != nil {
			all = append(all, Lack{"agent.rebuild_command", "cannot run " + c.RebuildCommand[0]})
		}
	}
	if c.ConfigFile != "" && !disk.Exists(c.ConfigFile) {
		all = append(all, Lack{"agent.config_file", "there is no " + c.ConfigFile})
	}
	unknown, err := libpq.UnknownKeywords(c.Replication.Options)
	if err != nil {
		all = append(all, Lack{"agent.replication.options", fmt.Sprintf("the options are invalid, so no standby can connect: %s", libpq.Reason(err))})
	}
	for _, word := range unknown {
		all = append(all, Lack{"agent.replication.options", fmt.Sprintf("libpq has no keyword %q: a standby could not connect", word)})
	}
	// Validate has already reported any syntax error.
	unknown, _ = libpq.UnknownKeywords(c.Connect)
	for _, word := range unknown {
		all = append(all, Lack{"agent.connect", fmt.Sprintf("libpq has no keyword %q: it is ignored", word)})
	}
	return all
}

// defects converts the result of Lacks.
func (c Config) defects() (all []cluster.Defect) {
	for _, l := range c.Lacks() {
		d := cluster.Defect{Text: l.Key + ": " + l.Text}
		switch l.Key {
		case "agent.bin_directory":
			_, d.Blocks = c.missingPrograms()
		case "agent.config_file":
			d.Blocks = cluster.CanStart | cluster.CanFollow
		case "agent.replication.options":
			d.Blocks = cluster.CanFollow
		}
		all = append(all, d)
	}
	return all
}

// versionedPrograms matches the directories of the programs in Debian's packages and in PGDG's rpm packages.
var versionedPrograms = regexp.MustCompile(`^/usr/(?:lib/postgresql/(\d+)|pgsql-(\d+))/bin$`)

// installAdvice returns the end of a message that names the packages of the missing programs. It returns "" if the
// directory does not belong to a known package. An empty directory stands for PATH.
func installAdvice(dir string, missing []string) string {
	if path, err := exec.LookPath("postgres"); dir == "" && err == nil {
		dir = filepath.Dir(disk.Resolve(path))
	}
	var server string
	var others map[string]string // the programs that are not in the server's package
	switch m := versionedPrograms.FindStringSubmatch(filepath.Clean(dir)); {
	case m != nil && m[1] != "":
		server, others = "postgresql-"+m[1], map[string]string{"pg_basebackup": "postgresql-client-" + m[1]}
	case m != nil:
		server, others = "postgresql"+m[2]+"-server", map[string]string{"pg_basebackup": "postgresql" + m[2], "pg_waldump": "postgresql" + m[2]}
	case filepath.Clean(dir) == "/usr/bin":
		server, others = "postgresql-server", map[string]string{"pg_waldump": "postgresql-contrib"}
	default:
		return ""
	}
	var packages []string
	for _, program := range missing {
		packages = append(packages, cmp.Or(others[program], server))
	}
	slices.Sort(packages)
	return "; install " + strings.Join(slices.Compact(packages), " and ")
}

// Lacks queries the servers and returns the missing prerequisites that would prevent this server from starting again,
// becoming the primary or rejoining as a standby, except those of Config.Lacks. It returns nil if pgproxy does not
// manage the local server.
func (a *Agent) Lacks(ctx context.Context) []string {
	if !a.deps.Managed || a.deps.State().Backend(a.deps.Backend) == nil {
		return nil
	}
	return a.readiness.Lacks(ctx)
}

// Servers describes the servers of a cluster to Missing.
type Servers struct {
	Backends []cluster.Backend
	// ReplicationAddress is the same as in Deps.
	ReplicationAddress func(backend string) string
	// Identified returns the results of Identify at the backends' addresses. It may block until they are
	// known. It is called only if a backend has a replication address.
	Identified func() map[string]cluster.Observation
}

// Missing returns the missing prerequisites and the unsafe settings of a server whose agent is not running.
// It also reports unreachable servers, because no health checks are running that would do so. If the local
// server cannot be queried, Missing returns an error together with the results from the other servers.
func Missing(ctx context.Context, cfg Config, backend, password string, s Servers, bounds Bounds) ([]string, error) {
	a := assemble(cfg, Deps{Backend: backend, Password: password, Bounds: func() Bounds { return bounds }, ReplicationAddress: s.ReplicationAddress}, "")
	texts, err := a.readiness.Missing(ctx, s.Backends, s.Identified)
	return append(texts, a.Weaknesses(ctx)...), err
}

// VersionNeeded is the end of each text that TooOld returns.
const VersionNeeded = check.VersionNeeded

// TooOld returns a warning if the named server, which conn leads to, has an unsupported version. Otherwise it
// returns "".
func TooOld(backend string, conn *pgconn.PgConn) string {
	if text := check.TooOld(conn); text != "" {
		return backend + ": " + text
	}
	return ""
}
