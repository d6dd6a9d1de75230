package configs

import (
	"fmt"
	"maps"
	"net"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/watchdog"
)

// hostKeys lists the keys and sections that Compared omits. The first row belongs to a host. The members compare the
// second row by other means, because a difference there is a problem.
var hostKeys = []string{
	"name", "site", "data_dir", "listen.unix_socket_dir", "listen.driver", "listen.loops", "agent", "watchdog.listen", "watchdog.bootstrap", "watchdog.fence", "pcp", "metrics.listen",
	"backends", "vip", "watchdog.members", "watchdog.secret_file", "watchdog.lease", "watchdog.two_hosts", "failover.mode",
}

// plainValue matches a value that is short and cannot be a command, a URL or SQL.
var plainValue = regexp.MustCompile(`^[\w.:/ "-]{0,60}$`)

// Compared returns the values that should be the same on all members, except those that have their default. Of an
// address it returns only the port, and of a path only that it is set. The second result has the values that are
// long or may contain a secret. Each list of sections is one such value.
func (c *Config) Compared() (plain, texts map[string]string) {
	defaults := Default()
	defaults.Watchdog, defaults.Monitor.RequireAuth = new(watchdog.Default()), backend.RequireSCRAM
	own, standard := comparedValues(c), comparedValues(defaults)
	plain, texts = make(map[string]string), make(map[string]string)
	for key, value := range own {
		switch was, known := standard[key]; {
		case known && was == value:
		case plainValue.MatchString(value) && key != "auth.query":
			plain[key] = value
		default:
			texts[key] = value
		}
	}
	return plain, texts
}

// comparedValues returns the text of each value that is not one of hostKeys.
func comparedValues(c *Config) map[string]string {
	leaves := make(map[string]string)
	eachValue("", reflect.ValueOf(c).Elem(), func(path string, value any) {
		text := fmt.Sprint(value)
		switch v := value.(type) {
		case omitted:
			return
		case itemCount:
			text = "a list of " + text
		case time.Duration:
			text = short(v)
		}
		switch {
		case slices.ContainsFunc(hostKeys, func(key string) bool { return covers(key, path) }):
			return
		case text == "":
			text = `""`
		case strings.HasSuffix(path, "_file"):
			text = "set"
		case path == "listen.address" || path == "listen.read_only":
			_, port, _ := net.SplitHostPort(text) // validation has checked the address
			text = "on port " + port
		}
		leaves[path] = text
	})
	all, lists := make(map[string]string), make(map[string][]byte)
	for _, path := range slices.Sorted(maps.Keys(leaves)) {
		key, _, inList := strings.Cut(path, "[")
		if key == "clusters" {
			key = path[:strings.IndexByte(path, ']')+1]
		}
		if inList {
			lists[key] = fmt.Appendf(lists[key], "\n%s=%q", path, leaves[path])
		} else {
			all[key] = leaves[path]
		}
	}
	for key, items := range lists {
		all[key] += string(items)
	}
	return all
}
