package member

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/secretfile"
)

// ownDefects is this member's part of the agent's check of each minute. It finds what only pgproxy's running process hides.
func (m *member) ownDefects(context.Context) (all []cluster.Defect) {
	if m.reloader != nil && m.fileError.Load() == nil { // A failed reload is a problem of its own.
		all = fileDefects(m.reloader.path, m.running())
	}
	return all
}

// fileDefects reads the configuration file at path and the files that it names, as the next start would.
func fileDefects(path string, running *activeConfig) (all []cluster.Defect) {
	f, err := ReadConfig(path)
	if err == nil && len(f.Faults) > 0 {
		err = f.Faults[0]
	}
	if err != nil {
		text := strings.Join(strings.Fields(err.Error()), " ")
		return []cluster.Defect{{
			Blocks: cluster.CanStart, Advice: "correct that file on " + running.Name,
			Text: "pgproxy would not start again: " + strings.ToValidUTF8(text[:min(len(text), maxErrorText)], ""),
		}}
	}
	// A role has one password, and the agent tests the one that is in use.
	now := digestPasswords(running.Config)
	for _, file := range slices.Sorted(maps.Keys(now)) {
		if loaded, known := running.passwords[file]; known && loaded != now[file] {
			all = append(all, cluster.Defect{
				Blocks: cluster.CanStart, Text: file + " has another password than pgproxy is using",
				Advice: fmt.Sprintf("restore that file on %s, or give the role the new password and reload pgproxy", running.Name),
			})
		}
	}
	return all
}

// digestPasswords hashes the passwords of pgproxy's roles, by the path of their file. It skips unreadable files.
func digestPasswords(c *configs.Config) map[string][sha256.Size]byte {
	files, digests := []string{c.Monitor.PasswordFile}, map[string][sha256.Size]byte{}
	if c.Agent != nil {
		files = append(files, c.Agent.Replication.PasswordFile)
	}
	for _, file := range files {
		if password, err := secretfile.Read(file); err == nil {
			digests[file] = sha256.Sum256([]byte(password))
		}
	}
	return digests
}
