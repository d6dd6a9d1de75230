package setup

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
)

// checkExtensions returns an error if this host lacks a file of an extension that a database uses. It expects each
// file next to that of plpgsql, and checks nothing if that is in an unknown place.
func checkExtensions(s *host.Server, files map[string][]string) error {
	prefix := filepath.Dir(hostfs.Resolved(s.BinDirectory))
	debian := strings.Replace(prefix, "/lib/postgresql/", "/share/postgresql/", 1)
	lacks := func(file string) bool {
		model := "plpgsql" + filepath.Ext(file)
		found := hostfs.Glob(debian, "extension/"+model)
		for _, dir := range []string{"lib*/", "lib*/*/", "share/extension/", "share/*/extension/"} {
			found = append(found, hostfs.Glob(prefix, dir+model)...)
		}
		return len(found) > 0 && !slices.ContainsFunc(found, func(path string) bool { return hostfs.Exists(filepath.Join(filepath.Dir(path), file)) })
	}
	var missing []string
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if i := slices.IndexFunc(files[name], lacks); i >= 0 {
			missing = append(missing, fmt.Sprintf("%s (%s)", name, files[name][i]))
		}
	}
	if len(missing) > 0 {
		return fmt.Errorf("the primary's databases use extensions whose files this host lacks: %s; install them", strings.Join(missing, ", "))
	}
	return nil
}
