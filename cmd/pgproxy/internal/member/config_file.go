package member

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/host/secretfile"
	"github.com/pgproxy/pgproxy/internal/text/textfile"
	"github.com/pgproxy/pgproxy/pcp/pgpool"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/backend"
)

// ConfigFile is a parsed configuration file together with its raw content.
type ConfigFile struct {
	*configs.File
	data []byte
}

// ReadConfig reads and validates a configuration file and the files that it refers to. It returns an error
// only if the file cannot be read. Validation errors are in the result's Faults.
func ReadConfig(path string) (*ConfigFile, error) {
	data, err := readConfigText(path)
	if err != nil {
		return nil, fmt.Errorf("read configuration: %w", err)
	}
	return ParseConfig(path, data), nil
}

// ParseConfig is like ReadConfig for a file whose content is data.
func ParseConfig(path string, data []byte) *ConfigFile { return parseConfig(path, data, nil) }

// parseConfig is like ReadConfig for the content of a file and the values of the shared configuration.
func parseConfig(path string, data []byte, shared map[string]string) *ConfigFile {
	f := &ConfigFile{File: configs.ParseShared(path, data, shared), data: data}
	if f.Config != nil {
		UseUpgradedPaths(f.Config)
		useSavedServerFiles(f.File)
		checkFiles(f.File)
		f.EachCluster(checkFiles)
		warnOfUnusedClusters(f.File)
		checkHooks(f.File)
	}
	return f
}

// warnOfUnusedClusters adds a warning for each entry of clusters that no client can reach.
func warnOfUnusedClusters(f *configs.File) {
	used := make(map[string]bool)
	for i := range f.Config.Routes {
		used[f.Config.Routes[i].Cluster] = true
	}
	for i := range f.Config.Clusters {
		if !used[f.Config.Clusters[i].Name] {
			f.AddWarning(fmt.Sprintf("clusters[%d].name", i), "no route leads to this cluster, so no client can use it")
		}
	}
}

// readConfigText decodes a configuration file. If the file is too long, it returns the beginning without an
// error, so that configs.Parse reports the limit.
func readConfigText(path string) ([]byte, error) {
	data, err := inputlimit.ReadFile(path, inputlimit.MaxFile)
	if errors.Is(err, inputlimit.ErrTooLong) {
		return data, nil
	}
	return []byte(textfile.Decode(data)), err
}

// checkFiles reads the files that the configuration refers to, and adds their errors and warnings to f. It
// also fills in the default of monitor.require_auth.
func checkFiles(f *configs.File) {
	c := f.Config
	secret := func(path, file string) {
		if file == "" {
			return
		}
		password, err := secretfile.Read(file)
		if err != nil {
			f.AddFault(path, "%v", err)
		} else if strings.TrimSpace(password) != password {
			f.AddWarning(path, "the password in %s begins or ends with white space; remove it unless it is part of the password", file)
		}
	}
	secret("monitor.password_file", c.Monitor.PasswordFile)
	for i, r := range c.Routes {
		secret(fmt.Sprintf("routes[%d].password_file", i), r.PasswordFile)
	}
	checkPatroniFiles(f, secret)
	if c.Monitor.RequireAuth == "" {
		c.Monitor.RequireAuth = backend.RequireSCRAM
	}
	_, err := readToken(c.PCP.TokenFile)
	if err != nil {
		f.AddFault("pcp.token_file", "%v", err)
	}
	if file := c.PCP.Pgpool.UsersFile; file != "" {
		if _, err := pgpool.ReadUsers(file); err != nil {
			f.AddFault("pcp.pgpool.users_file", "%v", err)
		}
	}
	if c.Watchdog != nil && c.Watchdog.SecretFile != "" {
		keys, err := readMemberKeys(c.Watchdog.SecretFile)
		if err != nil {
			f.AddFault("watchdog.secret_file", "%v", err)
		}
		if secretfile.TwoKeys(keys) {
			f.AddWarning("watchdog.secret_file", "contains two secrets, and both are accepted; remove the old one when all members use the new one")
			if secretfile.Trim(keys[0]) != keys[0] {
				f.AddWarning("watchdog.secret_file", "the first line has white space or a byte order mark, which is part of the secret while there is a second line; remove it unless all members have it")
			}
		}
	}
	if c.Agent != nil {
		secret("agent.replication.password_file", c.Agent.Replication.PasswordFile)
		for _, l := range c.Agent.Lacks() {
			f.AddWarning(l.Key, "%s", l.Text)
		}
		if version := serverVersion(c.Agent.DataDirectory); c.Failover.LogicalSlots == cluster.SlotsAll && version > 0 && version < 17 {
			f.AddFault("failover.logical_slots", "all needs PostgreSQL 17 or later, but this host's server has version %d", version)
		}
	}
	checkKeyPair(f, "listen.tls", c.Listen.TLS.CertFile, c.Listen.TLS.KeyFile)
	if file := c.Listen.TLS.CASecretFile; file != "" {
		if _, err := ReadAuthorities(file); err != nil {
			f.AddFault("listen.tls.ca_secret_file", "%v", err)
		}
	}
	checkAuthorities(f, "listen.tls.client_ca_file", c.Listen.TLS.ClientCAFile)
	checkKeyPair(f, "backend_tls", c.BackendTLS.CertFile, c.BackendTLS.KeyFile)
	checkAuthorities(f, "backend_tls.ca_file", c.BackendTLS.CAFile)

	var hba *auth.HBA
	if c.Auth.SharedRules != "" {
		hba, _ = auth.ParseSharedHBA(c.Auth.SharedRules, cluster.ClientRules) // configs.ParseShared has reported any error
	} else if hba, err = openRules(c.Auth.HBAFile, auth.ParseHBA); err != nil {
		addEach(f, "auth.hba_file", err)
	}
	maps, err := openRules(c.Auth.IdentFile, auth.ParseIdentMap)
	if err != nil {
		addEach(f, "auth.ident_file", err)
	}
	users, err := auth.LoadUserFile(c.Auth.UserFile, c.Auth.UserFileOnly)
	if err != nil {
		addEach(f, "auth.user_file", err)
	}
	for _, warning := range users.Warnings() {
		f.AddWarning("auth.user_file", "%v", warning)
	}
	if line := users.FirstMD5Line(); line != 0 && c.Auth.BuiltIn() {
		f.AddWarning("auth.user_file", "%s:%d: users with an md5 hash cannot log in, because the built-in rules require SCRAM; "+
			"use the method md5 in auth.hba_file, or list plaintext passwords", c.Auth.UserFile, line)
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
	checkListed(f, hba)
	checkOtherHosts(f, hba)
	for _, lack := range hba.LackMaps(maps) {
		f.AddWarning("auth.hba_file", "%v", lack)
	}
	if c.Listen.TLS.ClientCAFile == "" {
		for _, lack := range hba.WantCertificates() {
			f.AddWarning("auth.hba_file", "%v", lack)
		}
	}
	checkPasswords(f, hba, passwords.WithUsers(users))
}

// serverVersion returns the major version of a data directory, or 0 if it cannot be read.
func serverVersion(dataDirectory string) int {
	text, _ := inputlimit.ReadFile(filepath.Join(dataDirectory, "PG_VERSION"), inputlimit.MaxFile)
	version, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	return version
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
	pem, err := certfile.ReadPEM(file)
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
