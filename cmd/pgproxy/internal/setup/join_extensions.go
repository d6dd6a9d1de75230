package setup

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
)

// checkExtensions returns an error if this host lacks a file of an extension that a database uses. It expects each
// file next to that of plpgsql, and checks nothing if that is in an unknown place.
func checkExtensions(s *Server, files map[string][]string) error {
	prefix := filepath.Dir(resolved(s.BinDirectory))
	debian := strings.Replace(prefix, "/lib/postgresql/", "/share/postgresql/", 1)
	lacks := func(file string) bool {
		model := "plpgsql" + filepath.Ext(file)
		found := glob(debian, "extension/"+model)
		for _, dir := range []string{"lib*/", "lib*/*/", "share/extension/", "share/*/extension/"} {
			found = append(found, glob(prefix, dir+model)...)
		}
		return len(found) > 0 && !slices.ContainsFunc(found, func(path string) bool { return exists(filepath.Join(filepath.Dir(path), file)) })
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
