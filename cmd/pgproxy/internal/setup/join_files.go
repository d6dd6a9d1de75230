package setup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
	"github.com/pgproxy/pgproxy/internal/host/secretfile"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// beforeJoin is the suffix of the files and directories that join has replaced.
const beforeJoin = ".before-join"

// A delivery holds the files that a joining host is going to write.
type delivery struct {
	config      []byte // pgproxy.yaml
	configMode  fs.FileMode
	secrets     map[string][]byte      // the files that pgproxy.yaml refers to, by path
	postgres    map[string]invite.File // PostgreSQL's configuration files, by path
	directories []string               // targets of include_dir
}

// prepareFiles converts the offer of a member into this host's files, and checks them. It writes nothing.
func (j *joining) prepareFiles(ctx context.Context, o *invite.Offer) error {
	relocate := strings.NewReplacer(filepath.Dir(o.Config.Path)+"/", host.ConfigDirectory+"/").Replace
	text := []byte(relocate(string(o.Config.Content)))
	theirs := configs.Parse(host.ConfigFile, text)
	if len(theirs.Faults) > 0 {
		return fmt.Errorf("this host cannot use the configuration of %s; install the same release of pgproxy: %s", o.Member, theirs.Faults.Error())
	}
	theirs.Config.Name = o.Member
	if err := j.checkSource(o, theirs.Config); err != nil {
		return err
	}
	if j.server != nil && j.adopted == nil { // The copy of the primary has the cluster's roles.
		copied := *j.server
		copied.Superuser = host.SuperuserIn(theirs.Config.Agent.Connect, copied.User)
		j.host.agent = j.host.agent.with("connect", copied.Connect())
	}
	file, err := j.host.configuration(text, theirs.Config)
	if err != nil {
		return err
	}
	j.files = delivery{configMode: o.Config.Mode&0o004 | 0o640, secrets: map[string][]byte{}}
	for _, f := range o.Files {
		if j.server != nil || !strings.HasPrefix(f.Key, "agent.") {
			j.files.secrets[relocate(f.Path)] = f.Content
		}
	}
	var tls map[string]string // the paths in this server's settings for TLS
	switch {
	case j.adopted != nil:
		tls, err = pgconf.TLSFiles(j.adopted.found.Settings, j.server.DataDirectory), j.prepareAdoption(o)
	case j.server != nil:
		tls, err = j.preparePostgres(ctx, o, theirs.Config.Agent.Replication)
	}
	if err != nil {
		return err
	}
	if file, err = withServerFiles(file, o.ServerFiles, tls, j.server == nil); err != nil {
		return err
	}
	j.files.config = []byte(render(joinHeader, file))
	own := configs.Parse(host.ConfigFile, j.files.config)
	if len(own.Faults) > 0 {
		return fmt.Errorf("the configuration for this host would be invalid: %s", own.Faults.Error())
	}
	return errors.Join(checkListeners(own.Config), member.CheckFenceAgents(own.Config))
}

// withServerFiles replaces the paths of the other server's files in listen.tls with those of this host's server.
// keys is invite.Preview.ServerFiles, and own has the paths by setting. A witness has neither a server nor clients.
func withServerFiles(file mapping, keys, own map[string]string, witness bool) (mapping, error) {
	if witness && len(keys) > 0 {
		return file.with("listen", asMapping(file.get("listen")).without("tls")), nil
	}
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if own[keys[key]] == "" {
			return nil, fmt.Errorf("the cluster uses each server's %s as %s, but this host's server would have none", keys[key], key)
		}
		file = file.with(key, own[keys[key]])
	}
	return file, nil
}

// checkSource returns an error if the configuration of the responding member lacks something that this host needs.
func (j *joining) checkSource(o *invite.Offer, theirs *configs.Config) error {
	if j.server == nil {
		return nil
	}
	if theirs.Agent == nil || o.Postgres == nil {
		return fmt.Errorf("%s manages no server; join through a host that does", o.Member)
	}
	for _, address := range o.VIPs {
		if o.VIPSites[address] != j.host.site || address == j.host.vip.text("address") {
			continue // The address belongs to another site, or --vip supplies it.
		}
		listed := slices.ContainsFunc(theirs.VIP, func(v vip.Config) bool { return v.Address == address })
		if !listed && j.host.deviceFor(vip.Config{Address: address}) != "" {
			return fmt.Errorf("%s does not have the virtual IP %s in its configuration; join through a host that does", o.Member, address)
		}
	}
	return nil
}

// checkListeners returns an error if another program listens on a port that the member needs.
func checkListeners(cfg *configs.Config) error {
	for _, wanted := range cfg.Listeners() {
		// Any other error is no obstacle. For example, the address may be a virtual IP.
		if l, err := net.Listen("tcp", strings.TrimPrefix(wanted.Address, "*")); err == nil {
			l.Close()
		} else if errors.Is(err, syscall.EADDRINUSE) {
			return fmt.Errorf("%s: another program already listens on %s; stop it, or choose another port", wanted.Key, wanted.Address)
		}
	}
	return nil
}

// preparePostgres converts the primary's configuration. It logs in as the replication role to read the files in
// the primary's data directory, which also proves that the standby will be able to log in. It returns the
// result of pgconf.TLSFiles.
func (j *joining) preparePostgres(ctx context.Context, o *invite.Offer, r agent.ReplicationConfig) (tls map[string]string, err error) {
	l := host.Login{Login: readiness.Login{User: r.User, Database: "postgres"}, Options: r.Options}
	if content, sent := j.files.secrets[r.PasswordFile]; sent {
		if l.Password, err = secretfile.Parse(bytes.NewReader(content), r.PasswordFile); err != nil {
			return nil, err
		}
	}
	conn, err := l.Connect(ctx, replicationSource(&o.Preview))
	if err != nil {
		return nil, fmt.Errorf("log in to the primary: %w", err)
	}
	defer conn.Close(ctx)
	auto, err := readServerFile(ctx, conn, host.AutoConf)
	if err != nil {
		return nil, err
	}
	t := translation{primary: o.Postgres, server: j.server, own: j.progress.Settings, address: j.host.address}
	t.preferInstalledCertificate(auto)
	if j.files.postgres, err = t.convert(auto); err != nil {
		return nil, fmt.Errorf("convert the primary's configuration: %w", err)
	}
	for _, dir := range o.Postgres.Directories {
		j.files.directories = append(j.files.directories, t.localPath(dir))
	}
	tls = pgconf.TLSFiles(t.values, j.server.DataDirectory)
	needed := map[string]string{} // the setting that needs each path
	for name, path := range tls {
		needed[path] = name
	}
	for _, path := range o.Postgres.SNIFiles {
		needed[hostfs.AbsoluteFrom(j.server.DataDirectory, path)] = "hosts_file"
	}
	for path, name := range needed {
		content, err := j.readOwnFile(path)
		inData := hostfs.IsWithin(path, j.server.DataDirectory)
		if err != nil && inData { // A base backup would bring the primary's file too.
			content, err = readServerFile(ctx, conn, strings.TrimPrefix(path, j.server.DataDirectory+"/"))
		}
		if err != nil {
			return nil, fmt.Errorf("the primary's setting %s needs the file %s on this host; install it, and repeat the command", name, path)
		}
		if inData {
			mode := fs.FileMode(0o640) // The data directory decides whether the group has access.
			if path == tls["ssl_key_file"] || name == "hosts_file" {
				mode = 0o600
			}
			j.files.postgres[path] = invite.File{Mode: mode, Content: content}
		}
	}
	return tls, nil
}

// readOwnFile returns a file of the local server, even if an earlier run has renamed its data directory.
func (j *joining) readOwnFile(path string) (content []byte, err error) {
	if data := j.server.DataDirectory; j.progress.Renamed != "" && hostfs.IsWithin(path, data) && hostfs.IsEmptyDirectory(data) {
		path = j.progress.Renamed + strings.TrimPrefix(path, data)
	}
	err = j.owner.As(func() (err error) {
		content, err = os.ReadFile(path)
		return err
	})
	return content, err
}

// readServerFile returns a file in the data directory of a server.
func readServerFile(ctx context.Context, conn *pgconn.PgConn, name string) ([]byte, error) {
	const binary = 1
	r := conn.ExecParams(ctx, "SELECT pg_catalog.pg_read_binary_file($1)", [][]byte{[]byte(name)}, nil, nil, []int16{binary}).Read()
	if r.Err != nil {
		return nil, fmt.Errorf("read %s from the primary: %w; see pgproxy check --servers there", name, r.Err)
	}
	return r.Rows[0][0], nil
}

// writePostgres installs PostgreSQL's configuration. The files for the data directory go to the agent, which puts
// them into the base backup.
func (j *joining) writePostgres(context.Context) error {
	// A former witness has the directory already, but installing PostgreSQL may have changed the user or its ID.
	if err := hostfs.GiveDirectory(host.StateDirectory, j.owner); err != nil {
		return err
	}
	// The other member chooses the paths, so they get no more than the rights of the server's user.
	return explainPermission(j.owner.As(j.writePostgresFiles))
}

// explainPermission adds advice to an error about a file of the cluster that the server's user may not write.
func explainPermission(err error) error {
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("%w; copy this file or directory from another host yourself, and repeat the command", err)
	}
	return err
}

func (j *joining) writePostgresFiles() error {
	s, saved := j.server, agent.SavedConfiguration(host.StateDirectory)
	place := func(path string) (string, fs.FileMode) {
		if hostfs.IsWithin(path, s.DataDirectory) {
			return saved + strings.TrimPrefix(path, s.DataDirectory), 0o700
		}
		return path, 0o755
	}
	if err := os.RemoveAll(saved); err != nil {
		return err
	}
	for _, dir := range j.files.directories {
		target, mode := place(dir)
		if err := hostfs.MakeOwnedDirectory(target, j.owner, mode); err != nil {
			return err
		}
		// A file that only this host has would override the primary's settings.
		for _, path := range j.owner.Glob(target, "*.conf") {
			if _, sent := j.files.postgres[path]; !sent && hostfs.IsWithin(path, filepath.Dir(s.ConfigFile)) {
				if err := os.Rename(path, hostfs.UnusedName(path, beforeJoin)); err != nil {
					return err
				}
			}
		}
	}
	for path, f := range j.files.postgres {
		target, mode := place(path)
		if err := replaceFile(target, f.Content, j.owner, f.Mode|0o400, mode); err != nil {
			return err
		}
	}
	return nil
}

// replaceFile writes a file and its directory. It keeps a copy of the version that it replaces. The
// caller chooses whose rights apply (see Owner.As).
func replaceFile(path string, content []byte, owner hostfs.Owner, mode, directoryMode fs.FileMode) error {
	path = hostfs.Resolved(path)
	old, err := os.ReadFile(path)
	switch {
	case err == nil && bytes.Equal(old, content):
		return nil
	case err == nil:
		err = hostfs.Replace(hostfs.UnusedName(path, beforeJoin), old, owner, 0o600)
	case errors.Is(err, fs.ErrNotExist):
		err = hostfs.MakeOwnedDirectory(filepath.Dir(path), owner, directoryMode)
	}
	if err != nil {
		return err
	}
	return hostfs.Replace(path, content, owner, mode)
}

// writeConfig installs pgproxy.yaml and the files that it refers to. It keeps an existing file outside pgproxy's
// directory, such as the system's list of certificate authorities.
func (j *joining) writeConfig(ctx context.Context) (err error) {
	if j.server == nil {
		if j.owner, err = host.ServiceOwner(ctx); err != nil {
			return err
		}
	}
	if err := host.ForgetShared(host.StateDirectory); err != nil {
		return err
	}
	for path, content := range j.files.secrets {
		write := func() error { return replaceFile(path, content, j.owner, 0o600, 0o755) }
		switch {
		case hostfs.IsWithin(path, host.ConfigDirectory):
			j.progress.Delivered = append(j.progress.Delivered, path)
			err = hostfs.Controller(path).As(func() error { return errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), write()) })
		case !hostfs.Exists(path):
			err = explainPermission(j.owner.As(write))
		}
		if err != nil {
			return err
		}
	}
	if err := hostfs.WriteFile(host.ConfigFile, j.files.config, hostfs.Owner{GID: j.owner.GID}, j.files.configMode); err != nil {
		return err
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	out, err := j.owner.Command(ctx, program, "check", "-c", host.ConfigFile).CombinedOutput()
	if err != nil {
		return fmt.Errorf("pgproxy check: %w: %s", err, bytes.TrimSpace(out))
	}
	for line := range strings.Lines(string(out)) {
		// The files in the data directory are missing only until the copy has been made.
		temporary := strings.Contains(line, member.UsesSavedCopy) ||
			j.server != nil && hostfs.IsWithin(j.server.ConfigFile, j.server.DataDirectory) && strings.Contains(line, " agent.config_file: ")
		if strings.HasPrefix(line, "warning: ") && !temporary {
			j.Printf("      %s", line)
		}
	}
	j.progress.Prepared = true
	return j.progress.save()
}
