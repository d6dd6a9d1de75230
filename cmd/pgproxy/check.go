package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
	"github.com/pgproxy/pgproxy/pcp"
)

// serviceConfigFile is the configuration file that the systemd unit and the container image use.
const serviceConfigFile = "/etc/pgproxy/pgproxy.yaml"

// checkCommand implements pgproxy check. It reports all errors in a configuration file and in the files that
// it refers to, and optionally checks the servers' prerequisites for a failover.
type checkCommand struct {
	ConfigFile string
	Servers    bool          // also connect to the servers and check them
	Timeout    time.Duration // time limit for checking the servers
	Cluster    string        // the only cluster whose servers get warnings; empty for all
	Stdout     io.Writer
	Stderr     io.Writer
}

func newCheckCommand() *cobra.Command {
	var c checkCommand
	cmd := &cobra.Command{
		Use:   "check [FILE]",
		Short: "Validate a configuration file and the files that it refers to",
		Long: `Validate a configuration file and the files that it refers to, and print every error with its
line number. Run this command before you start or reload pgproxy. It also warns about the keys that
the shared configuration (pgproxy config) overrides.

If a pgproxy with the same pcp settings is running on this host, the command also lists the keys
that differ from the active configuration, and whether each needs a reload or a restart. It then
also warns about missing setup on the servers and in the databases in use.

Use --servers to log in to every server as the monitor role, run the health check, and check the
version and the role's privileges. It then tries the logins whose passwords pgproxy stores: those
of the routes with a fixed role, of auth.password_file and of auth.user_file. If the file has an
agent section, it also checks the prerequisites for a failover, in every failover.mode. It names
each standby whose settings, collations or time zones exclude it from reads. It warns
if reads are balanced to a standby without hot_standby_feedback, and if pgproxy admits clients that
a server on this host refuses. For that, the user must be able to read the server's pg_hba.conf.

The exit status is 0 if the file is valid, even with warnings, and 1 if it has errors or cannot
be read.`,
		Args: func(cmd *cobra.Command, args []string) error {
			if !cmd.Flags().Changed("config") && len(args) > 0 {
				c.ConfigFile, args = args[0], args[1:]
			}
			return noArgs(cmd, args)
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			if c.Timeout <= 0 {
				return usageError{errors.New("--timeout must be positive")}
			}
			c.Stdout, c.Stderr = cmd.OutOrStdout(), cmd.ErrOrStderr()
			return c.Run(cmd.Context())
		},
	}
	cmd.Flags().StringVarP(&c.ConfigFile, "config", "c", serviceConfigFile, "path of the configuration file")
	cmd.Flags().StringVar(&c.Cluster, "cluster", "", "warn only about the servers of this cluster; the whole file is still validated")
	cmd.Flags().BoolVar(&c.Servers, "servers", false, "also try the health check and the logins, and check the prerequisites for a failover")
	cmd.Flags().DurationVar(&c.Timeout, "timeout", requestTimeout, "time limit for --servers")
	return cmd
}

// Run prints warnings to Stderr and "FILE: ok" to Stdout, or returns the configuration errors. If pgproxy is
// running on this host, Run also prints how the file differs from the active configuration. The systemd unit
// runs this check before each start, so it contacts the servers itself only if Servers is set.
func (c *checkCommand) Run(ctx context.Context) error {
	f, err := readConfig(c.ConfigFile)
	if err != nil {
		return err
	}
	if f = f.WithSharedCopy(); f.Config != nil {
		checkHost(f.File)
		if a := f.Config.Agent; a != nil && a.Storage != nil {
			for _, lack := range a.Storage.Lacks(ctx, drbd.Execute) {
				f.AddFault("agent.storage", "%s", lack)
			}
		}
	}
	for _, w := range f.Warnings {
		fmt.Fprintf(c.Stderr, "warning: %v\n", w)
	}
	if len(f.Faults) > 0 {
		return f.Faults
	}
	if _, err := findCluster(f, cmp.Or(c.Cluster, configs.MainCluster)); err != nil {
		return err
	}
	text := c.ConfigFile + ": ok\n"
	notices, notes := member.CheckTwoHosts(f.Config)
	running, err := queryRunning(ctx, f.Config)
	switch {
	case err != nil:
		notices = append(notices, fmt.Sprintf("cannot compare the file with the running pgproxy: %v", err))
	case running != nil:
		text += describeDifferences(running, f.Config)
		notices, notes = versionsFirst(append(notices, running.Notices...)), running.Notes
	}
	if open := member.EarlierSetUp(f.Config, c.ConfigFile); open != "" {
		notes = append(notes, diagnosis.EarlierInit(open))
	}
	notes = append(notes, upgradeNotes(f.Config, running)...)
	if c.Servers {
		notices = versionsFirst(append(notices, member.CheckServers(ctx, f.Config, running != nil, c.Timeout)...))
	}
	if err == nil {
		notices = noticesOf(f.Config, c.Cluster, notices)
	}
	for _, notice := range notices {
		if cluster, note, ok := strings.Cut(notice, member.NoteMark); ok && (cluster == "" || onlyCluster.MatchString(cluster)) {
			notes = append(notes, cluster+note)
			continue
		}
		fmt.Fprintf(c.Stderr, "warning: %s\n", pcp.Brief(notice))
	}
	for _, note := range notes {
		fmt.Fprintf(c.Stderr, "note: %s\n", note)
	}
	if _, err := io.WriteString(c.Stdout, text); err != nil {
		return fmt.Errorf("print result: %w", err)
	}
	return nil
}

// onlyCluster matches the prefix of a line about an entry of clusters.
var onlyCluster = regexp.MustCompile(`^` + member.NoticePrefix + `\S+: $`)

// versionsFirst returns the warnings without duplicates. Those about unsupported PostgreSQL versions come first,
// because they explain the others.
func versionsFirst(warnings []string) []string {
	var first, rest []string
	for i, w := range warnings {
		switch {
		case slices.Contains(warnings[:i], w):
		case strings.HasSuffix(w, agent.VersionNeeded):
			first = append(first, w)
		default:
			rest = append(rest, w)
		}
	}
	return append(first, rest...)
}

// requestTimeout is the timeout for a request to a running pgproxy.
const requestTimeout = 5 * time.Second

// queryRunning fetches the active configuration from the pgproxy that listens on the operator API address in
// cfg. It returns nil, nil if cfg has no usable address or no pgproxy listens there.
func queryRunning(ctx context.Context, cfg *configs.Config) (*pcp.Running, error) {
	target := pcp.Target{Socket: cfg.PCP.UnixSocket}
	if target.Socket == "" {
		host, port, err := net.SplitHostPort(cfg.PCP.Listen)
		n, _ := strconv.Atoi(port) // n is 0 if there is no port, which is handled below
		if target.TokenFile = cfg.PCP.TokenFile; cfg.Watchdog != nil {
			target.TokenFile, target.SecretFile = "", cfg.Watchdog.SecretFile
		}
		if err != nil || n == 0 || target.SecretFile == "" && target.TokenFile == "" {
			return nil, nil
		}
		if target.Host, target.Port = host, n; host == "*" {
			target.Host = "localhost"
		}
	}
	client, err := pcp.NewClient(target)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	running, err := client.Running(ctx)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) {
		return nil, nil
	}
	return &running, err
}

// describeDifferences lists the keys in which cfg differs from the active configuration, and whether each
// needs a reload or a restart.
func describeDifferences(running *pcp.Running, cfg *configs.Config) string {
	keys, defaults := configs.KeysOf(cfg), configs.KeysOf(configs.Default())
	changed, restart := configs.Differ(running.Keys, keys)
	// An earlier release lacks the keys that were added since.
	changed = slices.DeleteFunc(changed, func(path string) bool { return running.Keys[path] == "" && keys[path] == defaults[path] })
	if len(changed) == 0 {
		return fmt.Sprintf("%s is running with this configuration\n", running.Member)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s is running with a different configuration; the changed keys take effect after:\n", running.Member)
	for _, path := range changed {
		needs := "a reload"
		if slices.Contains(restart, path) {
			needs = "a restart"
		}
		fmt.Fprintf(&b, "  %-10s %s\n", needs, path)
	}
	return b.String()
}

// readConfig reads the configuration file that the command line names.
func readConfig(path string) (*member.ConfigFile, error) {
	if path == "" {
		return nil, usageError{errors.New("no configuration file given; use -c FILE")}
	}
	return member.ReadConfig(path)
}
