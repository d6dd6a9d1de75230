package member

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// This file handles the TLS files that pgproxy shares with the server on its host.

// serverSettings returns the settings in the files of this host's server, as far as they can be read.
func serverSettings(a *agent.Config) map[string]string {
	// The agent reports files that keep the server from starting.
	settings, _ := pgconf.Read(serverConfigFile(a), filepath.Join(a.DataDirectory, "postgresql.auto.conf"))
	return settings
}

func serverConfigFile(a *agent.Config) string {
	return cmp.Or(a.ConfigFile, filepath.Join(a.DataDirectory, "postgresql.conf"))
}

// A tlsKey is a key of listen.tls that names a file.
type tlsKey struct {
	key, setting string // setting is the server's name for the same kind of file
	path         *string
}

func tlsKeys(c *configs.Config) []tlsKey {
	t := &c.Listen.TLS
	return []tlsKey{
		{"listen.tls.cert_file", "ssl_cert_file", &t.CertFile},
		{"listen.tls.key_file", "ssl_key_file", &t.KeyFile},
		{"listen.tls.client_ca_file", "ssl_ca_file", &t.ClientCAFile},
	}
}

// serverFileKeys returns the value of invite.Preview.ServerFiles.
func serverFileKeys(c *configs.Config) map[string]string {
	if c.Agent == nil {
		return nil
	}
	keys, files := map[string]string{}, pgconf.TLSFiles(serverSettings(c.Agent), c.Agent.DataDirectory)
	for _, k := range tlsKeys(c) {
		if file := files[k.setting]; file != "" && (filepath.Clean(*k.path) == file || *k.path != "" && *k.path == savedCopy(c, file)) {
			keys[k.key] = k.setting
		}
	}
	return keys
}

// savedCopy returns the path of the agent's copy of a file in the data directory, or "" for any other file.
func savedCopy(c *configs.Config, path string) string {
	if name, err := filepath.Rel(c.Agent.DataDirectory, path); err == nil && filepath.IsLocal(name) {
		return filepath.Join(agent.SavedConfiguration(c.DataDir), name)
	}
	return ""
}

// UsesSavedCopy is part of the warning that a file of listen.tls is missing from the data directory.
const UsesSavedCopy = "using the agent's copy until the next reload"

// useSavedServerFiles replaces the files of listen.tls that are missing from the data directory with the agent's
// copies. The member could otherwise not start to rebuild that directory.
func useSavedServerFiles(f *configs.File) {
	if f.Config.Agent == nil {
		return
	}
	for _, k := range tlsKeys(f.Config) {
		saved := savedCopy(f.Config, *k.path)
		if _, err := os.Stat(*k.path); saved == "" || !errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if _, err := os.Stat(saved); err == nil {
			f.AddWarning(k.key, "%s does not exist; "+UsesSavedCopy, *k.path)
			*k.path = saved
		}
	}
}
