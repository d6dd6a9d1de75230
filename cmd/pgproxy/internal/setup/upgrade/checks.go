package upgrade

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

// This file keeps pgproxy upgrade finish from deleting what is still needed.

// archivingWait is how long pgproxy upgrade finish --lose-wal waits for the agent's next attempt at --before-archiving.
const archivingWait = time.Minute

// standbyLag is how long a standby's agent may need to learn that this command has succeeded on the primary.
const standbyLag = 5 * time.Second

// archiveSteps returns an error while the agent has work left on the WAL archives. With LoseWAL, it returns the step that
// gives up the old version's WAL instead.
func (c *Finish) archiveSteps(h upgradeHost) ([]dialog.Step, error) {
	dataDir := h.cfg.DataDir
	commandDone := func() error {
		if pgupgrade.Pending(dataDir, pgupgrade.ArchivingRecord) {
			return errors.New("the command of --before-archiving has not succeeded yet; see pgproxy status")
		}
		return nil
	}
	wal := filepath.Join(h.plan.Old.Data, "pg_wal")
	switch {
	case !h.plan.Switched || !pgupgrade.Pending(dataDir, pgupgrade.OldWALRecord):
		for limit := time.Now().Add(standbyLag); commandDone() != nil && time.Now().Before(limit); {
			time.Sleep(time.Second / 4)
		}
		return nil, commandDone()
	case !c.LoseWAL:
		return nil, fmt.Errorf("the last WAL of PostgreSQL %d in %s is not archived yet; see pgproxy status, or give it up with --lose-wal", h.plan.From, wal)
	}
	return []dialog.Step{{
		Title: "Give up the unarchived WAL in " + wal, Details: []string{"the old backups cannot restore the last commits before the upgrade"},
		Do: func(ctx context.Context) error {
			err := h.owner.As(func() error { return os.RemoveAll(filepath.Join(pgupgrade.Directory(dataDir), pgupgrade.OldWALRecord)) })
			for limit := time.Now().Add(archivingWait); err == nil && commandDone() != nil && time.Now().Before(limit); err = ctx.Err() {
				time.Sleep(time.Second / 4)
			}
			return cmp.Or(err, commandDone())
		},
	}}, nil
}

// storedSettingsQuery returns the settings of databases and roles.
const storedSettingsQuery = `SELECT json_object_agg(
		concat(split_part(entry, '=', 1), ' of the role ' || rolname, ' in the database ' || datname), substr(entry, strpos(entry, '=') + 1))
	FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole LEFT JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) entry`

// storedSettings returns the result of storedSettingsQuery on the host's server.
func (h upgradeHost) storedSettings(ctx context.Context) (settings map[string]string, err error) {
	s, err := host.ConfiguredServer(ctx, h.cfg)
	if err == nil {
		err = s.Query(ctx, "postgres", storedSettingsQuery, &settings)
	}
	if err != nil {
		return nil, fmt.Errorf("read the settings of databases and roles: %w", err)
	}
	return settings, nil
}

// checkUnused returns an error if a setting of PostgreSQL or pgproxy names something in one of the directories.
func (h upgradeHost) checkUnused(ctx context.Context, dirs []string) error {
	// pgproxy.yaml counts as it will be after writePaths.
	text, server := hostfs.ReadText(host.ConfigFile), h.cfg.Agent.Paths()
	if h.plan.Switched && server == h.plan.New {
		text = withNewPaths(text, h.plan)
	}
	f := configs.Parse(host.ConfigFile, []byte(text))
	if len(f.Faults) > 0 {
		return f.Faults
	}
	shared, err := host.SharedValues(h.cfg)
	if err != nil {
		return err
	}
	stored, err := h.storedSettings(ctx)
	if err != nil {
		return err
	}
	// The running agent keeps its keys until a restart, except for the paths of the server.
	keys := configs.Texts(f.Config)
	for key, value := range configs.Texts(h.cfg) {
		if strings.HasPrefix(key, "agent.") {
			keys[key] = value
		}
	}
	var users []string
	err = h.owner.As(func() error {
		settings, err := serverSettings(server)
		for source, values := range map[string]map[string]string{
			"the server's ": settings, "the setting ": stored, "the shared ": shared, filepath.Base(host.ConfigFile) + "'s ": keys,
		} {
			for _, name := range slices.Sorted(maps.Keys(values)) {
				if dir := namedDirectory(values[name], server.Data, dirs); dir != "" {
					users = append(users, fmt.Sprintf("%s%s needs %s", source, name, dir))
				}
			}
		}
		return err
	})
	if slices.Sort(users); err == nil && len(users) > 0 {
		err = fmt.Errorf("%s; this command would delete that, so move the files elsewhere and change the settings first", strings.Join(users, ", "))
	}
	return err
}

// serverSettings returns the settings in a server's files, and an entry for each of those files.
func serverSettings(server pgupgrade.Paths) (map[string]string, error) {
	read := make(map[string]string)
	files := pgconf.Files{List: pgconf.List, Read: func(path string) ([]byte, error) {
		text, err := os.ReadFile(path)
		if !errors.Is(err, fs.ErrNotExist) {
			read["file "+path] = path
		}
		return text, err
	}}
	main := cmp.Or(server.Config, filepath.Join(server.Data, "postgresql.conf"))
	settings, err := files.Settings(main, filepath.Join(server.Data, "postgresql.auto.conf"))
	maps.Copy(settings, read)
	// A file with a default name may be a link.
	for name, value := range map[string]string{
		"hba_file": filepath.Join(filepath.Dir(main), "pg_hba.conf"), "ident_file": filepath.Join(filepath.Dir(main), "pg_ident.conf"),
		"ssl_cert_file": "server.crt", "ssl_key_file": "server.key",
	} {
		settings[name] = cmp.Or(settings[name], value)
	}
	return settings, err
}

// absolutePath matches the paths in a list, a shell command or a YAML value.
var absolutePath = regexp.MustCompile(`/[^\s'"` + "`" + `,:;|&<>(){}\[\]]*`)

// namedDirectory returns the first of dirs in which a value names something, directly or through symbolic links, or "".
// A value that is a relative path begins in the directory data.
func namedDirectory(value, data string, dirs []string) string {
	paths := absolutePath.FindAllString(value, -1)
	if relative := data + "/" + value; value != "" && hostfs.Exists(relative) {
		paths = append(paths, relative)
	}
	for _, dir := range dirs {
		within := func(path, dir string) bool { return strings.HasPrefix(path+"/", dir+"/") }
		// Deleting dir does not follow its last component.
		deleted := filepath.Join(hostfs.ResolveLinks(filepath.Dir(dir)), filepath.Base(dir))
		if slices.ContainsFunc(paths, func(path string) bool {
			return within(filepath.Clean(path), dir) || within(hostfs.ResolveLinks(path), deleted)
		}) {
			return dir
		}
	}
	return ""
}
