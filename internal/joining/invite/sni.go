package invite

import (
	"cmp"
	"path/filepath"
	"strings"

	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// HostsFile is the default name, in the data directory, of the file that chooses a certificate by server name.
const HostsFile = "pg_hosts.conf"

// AddHosts collects the hosts_file of a server that has ssl_sni on (PostgreSQL 19). It returns the paths of the
// certificates and keys as that file spells them, but does not collect those.
func (c *Collector) AddHosts(configFile, dataDirectory string) (named []string, err error) {
	auto := filepath.Join(dataDirectory, "postgresql.auto.conf")
	settings, err := pgconf.Read(configFile, auto)
	if err != nil || !pgconf.IsOn(settings["ssl"]) || !pgconf.IsOn(settings["ssl_sni"]) {
		return nil, err
	}
	err = c.Add(IncludeIfExists(pgconf.Resolve(auto, cmp.Or(settings["hosts_file"], HostsFile))), func(line string) []Reference {
		named = append(named, tlsPaths(line)...)
		return RuleReferences(line)
	})
	return named, err
}

// tlsPaths returns the certificate, the key and any CA certificate in a line of HostsFile. They follow a list of names.
func tlsPaths(line string) (paths []string) {
	field := 0
	for _, at := range ruleToken.FindAllStringIndex(line, -1) {
		token := line[at[0]:at[1]]
		if token[0] == '#' || field == 0 && pgconf.IsInclude(token) {
			break
		}
		if path := strings.ReplaceAll(token, `"`, ""); field >= 1 && field <= 3 && path != "" {
			paths = append(paths, path)
		}
		if !strings.HasPrefix(line[at[1]:], ",") {
			field++
		}
	}
	return paths
}
