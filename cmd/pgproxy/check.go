package main

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/internal/certfile"
	"github.com/pgproxy/pgproxy/internal/inputlimit"
	"github.com/pgproxy/pgproxy/internal/secretfile"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/pcp/pgpool"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/backend"
)

// serviceConfigFile is the configuration file that the systemd unit and the container image use.
const serviceConfigFile = "/etc/pgproxy/pgproxy.yaml"

// checkCommand implements pgproxy check. It reports all errors in a configuration file and in the files that
// it refers to, and optionally checks the servers' prerequisites for a failover.
type checkCommand struct {
	ConfigFile string
	Servers    bool // also connect to the servers and check them
	Stdout     io.Writer
	Stderr     io.Writer
}

func newCheckCommand() *cobra.Command {
	var c checkCommand
	cmd := &cobra.Command{
		Use:   "check [FILE]",
		Short: "Validate a configuration file and the files that it refers to",
		Long: `Validate a configuration file and the files that it refers to, and print every error with its
line number. Run this command before you start or reload pgproxy.

If a pgproxy with the same pcp settings is running on this host, the command also lists the keys
that differ from the active configuration, and whether each needs a reload or a restart. It then
also warns about missing setup on the servers and in the databases in use.

If pgproxy is not running, use --servers to check that the servers accept the monitor role and,
with failover.mode: managed, that they meet the prerequisites for a failover.

The exit status is 0 if the file is valid, even with warnings, and 1 if it has errors or cannot
be read.`,
		Args: func(cmd *cobra.Command, args []string) error {
			if !cmd.Flags().Changed("config") && len(args) > 0 {
				c.ConfigFile, args = args[0], args[1:]
			}
			return noArgs(cmd, args)
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			c.Stdout, c.Stderr = cmd.OutOrStdout(), cmd.ErrOrStderr()
			return c.Run(cmd.Context())
		},
	}
	cmd.Flags().StringVarP(&c.ConfigFile, "config", "c", serviceConfigFile, "path of the configuration file")
	cmd.Flags().BoolVar(&c.Servers, "servers", false, "also check the servers' prerequisites for a failover; takes at most 5 seconds")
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
	if f.Config != nil {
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
	text := c.ConfigFile + ": ok\n"
	var notices []string
	running, err := queryRunning(ctx, f.Config)
	switch {
	case err != nil:
		notices = []string{fmt.Sprintf("cannot compare the file with the running pgproxy: %v", err)}
	case running != nil:
		text += describeDifferences(running, f.Config)
		notices = running.Notices
	case c.Servers:
		notices = checkServers(ctx, f.Config)
	}
	for _, notice := range notices {
		fmt.Fprintf(c.Stderr, "warning: %s\n", pcp.Brief(notice))
	}
	if _, err := io.WriteString(c.Stdout, text); err != nil {
		return fmt.Errorf("print result: %w", err)
	}
	return nil
}

// requestTimeout is the timeout for short requests to a running pgproxy, to the servers and to the Raft
// leader.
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
	changed, restart := configs.Differ(running.Keys, configs.KeysOf(cfg))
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

// loadedConfig is a parsed configuration file together with its raw content.
type loadedConfig struct {
	*configs.File
	data []byte
}

// readConfig reads and validates a configuration file and the files that it refers to. It returns an error
// only if the file cannot be read. Validation errors are in the result's Faults.
func readConfig(path string) (*loadedConfig, error) {
	if path == "" {
		return nil, usageError{errors.New("no configuration file given; use -c FILE")}
	}
	data, err := readConfigText(path)
	if err != nil {
		return nil, fmt.Errorf("read configuration: %w", err)
	}
	f := &loadedConfig{File: configs.Parse(path, data), data: data}
	if f.Config != nil {
		checkFiles(f.File)
	}
	return f, nil
}

// readConfigText reads a configuration file. If the file is too long, it returns the beginning without an
// error, so that configs.Parse reports the limit.
func readConfigText(path string) ([]byte, error) {
	data, err := inputlimit.ReadFile(path, inputlimit.MaxFile)
	if errors.Is(err, inputlimit.ErrTooLong) {
		err = nil
	}
	return data, err
}

// checkFiles reads the files that the configuration refers to, and adds their errors and warnings to f. It
// also fills in the default of monitor.require_auth, which depends on the release that created data_dir.
func checkFiles(f *configs.File) {
	c := f.Config
	secret := func(path, file string) {
		if file == "" {
			return
		}
		password, err := readPassword(file)
		if err != nil {
			f.AddFault(path, "%v", err)
		} else if strings.TrimSpace(password) != password {
			f.AddWarning(path, "the password in %s begins or ends with white space; remove it unless it is part of the password", file)
		}
	}
	older := fromFirstRelease(c.DataDir)
	checkSecret := func(path string, err error) {
		switch {
		case err == nil:
		case older && errors.Is(err, errWeakSecret):
			f.AddWarning(path, "%v; accepted only because this member was set up by the first release", err)
		default:
			f.AddFault(path, "%v", err)
		}
	}
	secret("monitor.password_file", c.Monitor.PasswordFile)
	if c.Monitor.RequireAuth == "" {
		c.Monitor.RequireAuth = backend.RequireSCRAM
		if older {
			c.Monitor.RequireAuth = backend.RequireMD5
		}
	}
	_, err := readToken(c.PCP.TokenFile)
	checkSecret("pcp.token_file", err)
	if file := c.PCP.Pgpool.UsersFile; file != "" {
		if _, err := pgpool.ReadUsers(file); err != nil {
			f.AddFault("pcp.pgpool.users_file", "%v", err)
		}
	}
	if c.Watchdog != nil && c.Watchdog.SecretFile != "" {
		keys, err := readMemberKeys(c.Watchdog.SecretFile)
		if checkSecret("watchdog.secret_file", err); len(keys) > 1 {
			f.AddWarning("watchdog.secret_file", "contains two secrets, and both are accepted; remove the old one when all members use the new one")
		}
	}
	if c.Agent != nil {
		secret("agent.replication.password_file", c.Agent.Replication.PasswordFile)
		for _, l := range c.Agent.Lacks() {
			f.AddWarning(l.Key, "%s", l.Text)
		}
	}
	checkKeyPair(f, "listen.tls", c.Listen.TLS.CertFile, c.Listen.TLS.KeyFile)
	checkAuthorities(f, "listen.tls.client_ca_file", c.Listen.TLS.ClientCAFile)
	checkKeyPair(f, "backend_tls", c.BackendTLS.CertFile, c.BackendTLS.KeyFile)
	checkAuthorities(f, "backend_tls.ca_file", c.BackendTLS.CAFile)

	if older && c.Auth.HBAFile == "" {
		f.AddWarning("auth.hba_file", "is not set, and this member was set up by the first release, so superuser and replication logins are allowed from any host; restrict them with the HBA rules in docs/security.md")
	}
	hba, err := openRules(c.Auth.HBAFile, auth.ParseHBA)
	if err != nil {
		addEach(f, "auth.hba_file", err)
	}
	maps, err := openRules(c.Auth.IdentFile, auth.ParseIdentMap)
	if err != nil {
		addEach(f, "auth.ident_file", err)
	}
	var passwords *auth.Passfile
	if c.Auth.PasswordFile != "" {
		if passwords, err = auth.LoadPassfile(c.Auth.PasswordFile); err != nil {
			addEach(f, "auth.password_file", err)
			return
		}
		for _, blank := range passwords.Blanks() {
			f.AddWarning("auth.password_file", "%v", blank)
		}
	}
	if hba == nil {
		return
	}
	checkOtherHosts(f, hba)
	backends := make([]string, len(c.Backends))
	for i, b := range c.Backends {
		backends[i] = b.Address
	}
	for _, lack := range hba.LackMaps(maps) {
		f.AddWarning("auth.hba_file", "%v", lack)
	}
	if c.Listen.TLS.ClientCAFile == "" {
		for _, lack := range hba.WantCertificates() {
			f.AddWarning("auth.hba_file", "%v", lack)
		}
	}
	// A missing password is only a warning, because the servers may use trust authentication for this host.
	for _, lack := range hba.LackPasswords(passwords, backends) {
		f.AddWarning("auth.hba_file", "%v", lack)
	}
}

// openRules parses an HBA or ident file. It returns nil, nil if path is empty.
func openRules[T any](path string, parse func(io.Reader, string) (*T, error)) (*T, error) {
	if path == "" {
		return nil, nil
	}
	file, err := inputlimit.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return parse(file, path)
}

func checkKeyPair(f *configs.File, section, cert, key string) {
	if cert == "" || key == "" {
		return // TLS is not configured, or validation has reported the missing one of the two files
	}
	file, err := secretfile.Open(key)
	if err != nil {
		f.AddFault(section+".key_file", "%v", err)
		return
	}
	file.Close()
	if _, err := certfile.LoadKeyPair(cert, key); err != nil {
		f.AddFault(section+".cert_file", "%v", err)
	}
}

func checkAuthorities(f *configs.File, path, file string) {
	if file == "" {
		return
	}
	pem, err := inputlimit.ReadFile(file, inputlimit.MaxFile)
	if err != nil {
		f.AddFault(path, "%v", err)
		return
	}
	if !x509.NewCertPool().AppendCertsFromPEM(pem) {
		f.AddFault(path, "%s contains no PEM certificate", file)
	}
}

// addEach adds err to f.Faults. It adds each part of a joined error separately.
func addEach(f *configs.File, path string, err error) {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		for _, e := range joined.Unwrap() {
			f.AddFault(path, "%v", e)
		}
		return
	}
	f.AddFault(path, "%v", err)
}
