package setup

import (
	"context"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// hostSettings describe a host and not the cluster, so a joining host keeps its own values.
var hostSettings = []string{
	"data_directory", "hba_file", "ident_file", "external_pid_file", "cluster_name", "port", "unix_socket_directories",
	"stats_temp_directory", "ssl_cert_file", "ssl_key_file",
}

// ownSettings returns this host's values of hostSettings. It omits a certificate that does not exist.
func ownSettings(ctx context.Context, s *host.Server) map[string]string {
	own := map[string]string{}
	for _, name := range hostSettings {
		value, err := s.Setting(ctx, name)
		if err != nil { // There is no data directory, or this version lacks the setting.
			value = s.FileSetting(name)
		}
		if value != "" {
			own[name] = value
		}
	}
	for _, name := range []string{"ssl_cert_file", "ssl_key_file"} {
		if own[name] == "" || !hostfs.Exists(hostfs.AbsoluteFrom(s.DataDirectory, own[name])) {
			delete(own, "ssl_cert_file")
			delete(own, "ssl_key_file")
		}
	}
	own["port"] = strconv.Itoa(s.Port)
	if own["unix_socket_directories"] == "" {
		own["unix_socket_directories"] = s.SocketDirectory
	}
	// A path in the data directory would be wrong as soon as an operator moves that directory.
	for _, name := range []string{"data_directory", "hba_file", "ident_file"} {
		if hostfs.IsWithin(own[name], s.DataDirectory) && hostfs.IsWithin(s.ConfigFile, s.DataDirectory) {
			delete(own, name)
		}
	}
	return own
}

// A translation converts the configuration files of the primary into those of this host.
type translation struct {
	primary *invite.Postgres
	server  *host.Server
	own     map[string]string // this host's values of hostSettings
	address netip.Addr

	written map[string]bool   // the keys of own that a converted file sets
	values  map[string]string // the settings of the converted files
}

// preferInstalledCertificate gives up the self-signed certificate of Debian's package if this host has a certificate
// and a key where the primary's settings name them. Clients that verify the primary would refuse the self-signed one.
func (t *translation) preferInstalledCertificate(auto []byte) {
	if filepath.Base(t.own["ssl_cert_file"]) != debianCertificate {
		return
	}
	without := *t
	without.own = maps.Clone(t.own)
	delete(without.own, "ssl_cert_file")
	delete(without.own, "ssl_key_file")
	_, err := without.convert(auto) // The caller's own conversion reports an error.
	if files := pgconf.TLSFiles(without.values, t.server.DataDirectory); err == nil && hostfs.Exists(files["ssl_cert_file"]) && hostfs.Exists(files["ssl_key_file"]) {
		t.own = without.own
	}
}

// convert returns this host's files, by path. auto is the primary's postgresql.auto.conf.
func (t *translation) convert(auto []byte) (map[string]invite.File, error) {
	t.written = map[string]bool{}
	all := map[string]invite.File{}
	for _, f := range t.primary.Files {
		all[t.localPath(f.Path)] = f
	}
	if t.server.StartFile == "" { // Only Debian's tools read these files.
		delete(all, t.localPath(filepath.Join(filepath.Dir(t.primary.ConfigFile), "environment")))
		delete(all, t.localPath(filepath.Join(filepath.Dir(t.primary.ConfigFile), "pg_ctl.conf")))
	}
	// Convert each file when the server would first read it, because only the converted directives name this host's paths.
	converted := map[string]bool{}
	files := pgconf.Files{
		Read: func(path string) ([]byte, error) {
			if f, sent := all[path]; sent && !converted[path] {
				all[path], converted[path] = t.convertFile(f), true
			}
			return all[path].Content, nil
		},
		List: func(dir string) ([]string, error) {
			return slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(path string) bool { return filepath.Dir(path) != dir || !pgconf.Listed(path) }), nil
		},
	}
	if _, err := files.Settings(t.server.ConfigFile); err != nil {
		return nil, err
	}
	main := all[t.server.ConfigFile]
	for _, name := range slices.Sorted(maps.Keys(t.own)) {
		if !t.written[name] {
			main.Content = append(main.Content, pgconf.FormatLine(name, t.own[name])...)
		}
	}
	all[t.server.ConfigFile] = main
	path := filepath.Join(t.server.DataDirectory, host.AutoConf)
	all[path], converted[path] = invite.File{Path: filepath.Join(t.primary.DataDirectory, host.AutoConf), Mode: 0o600, Content: auto}, false
	var err error
	t.values, err = files.Settings(t.server.ConfigFile, path)
	return all, err
}

// convertFile converts one settings file, without the files that it includes.
func (t *translation) convertFile(f invite.File) invite.File {
	var content []byte
	for line := range strings.Lines(string(f.Content)) {
		content = append(content, t.convertLine(strings.TrimRight(line, "\r\n")+"\n", f.Path)...)
	}
	f.Content = content
	return f
}

// convertLine converts one line of the primary's file at path. It keeps a line whose value is right for this host.
func (t *translation) convertLine(line, path string) string {
	name, theirs := pgconf.ParseLine(line)
	if name == "" {
		return line
	}
	value, isOwn := t.own[name]
	switch {
	case isOwn:
		t.written[name] = true
	case pgconf.IsInclude(name):
		value = t.localInclude(path, theirs)
	case name == "listen_addresses":
		value = t.listenAddresses(theirs)
	case slices.Contains(hostSettings, name) && !strings.HasPrefix(name, "ssl_"):
		return "#" + line
	default:
		value = t.localValue(theirs)
	}
	if value == theirs {
		return line
	}
	return pgconf.FormatLine(name, value)
}

// listenAddresses keeps a list that includes all interfaces. Any other list names addresses of the primary's host.
func (t *translation) listenAddresses(theirs string) string {
	for host := range strings.SplitSeq(theirs, ",") {
		if host = strings.TrimSpace(host); host == "*" || host == "0.0.0.0" && t.address.Is4() || host == "::" && t.address.Is6() {
			return theirs
		}
	}
	return "localhost," + t.address.String()
}

// localPath returns where this host keeps a configuration file or directory of the primary.
func (t *translation) localPath(path string) string {
	theirs, ours := filepath.Dir(t.primary.ConfigFile), filepath.Dir(t.server.ConfigFile)
	ownFile := func(name, standard string) string {
		if t.own[name] == "" {
			return filepath.Join(ours, standard)
		}
		return hostfs.AbsoluteFrom(t.server.DataDirectory, t.own[name])
	}
	switch {
	case path == t.primary.ConfigFile:
		return t.server.ConfigFile
	case path == t.primary.HBAFile:
		return ownFile("hba_file", "pg_hba.conf")
	case path == t.primary.IdentFile:
		return ownFile("ident_file", "pg_ident.conf")
	case path == filepath.Join(t.primary.DataDirectory, invite.HostsFile): // Debian leaves it there too.
		return filepath.Join(t.server.DataDirectory, invite.HostsFile)
	case hostfs.IsWithin(path, theirs):
		return ours + strings.TrimPrefix(path, theirs)
	case hostfs.IsWithin(path, t.primary.DataDirectory):
		return t.server.DataDirectory + strings.TrimPrefix(path, t.primary.DataDirectory)
	}
	return path
}

// localInclude converts the target of an include directive in the primary's file at path.
func (t *translation) localInclude(path, target string) string {
	local := t.localPath(pgconf.Resolve(path, target))
	if pgconf.Resolve(t.localPath(path), target) == local {
		return target
	}
	return local
}

// localValue replaces the primary's directories in a value, such as archive_command, with those of this host.
func (t *translation) localValue(value string) string {
	return strings.NewReplacer(
		t.primary.DataDirectory+"/", t.server.DataDirectory+"/",
		filepath.Dir(t.primary.ConfigFile)+"/", filepath.Dir(t.server.ConfigFile)+"/",
	).Replace(value)
}
