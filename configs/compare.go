package configs

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/proxy"
)

// restarts are the keys, and the sections as a whole, that count only after a restart. A reload puts all
// others in force.
var restarts = []string{
	"name", "data_dir", "listen.address", "listen.read_only", "listen.unix_socket_dir", "listen.driver", "listen.loops", "pool.mode", "failover.mode",
	"agent", "watchdog", "vip", "pcp", "metrics", "log.format",
}

// needsRestart tells whether what stands at that path counts only after a restart: of
// a section or a list, whether anything in it does.
func needsRestart(path string) bool {
	return slices.ContainsFunc(restarts, func(key string) bool { return covers(key, path) || covers(path, key) })
}

// covers tells whether a path is that of a key, or of something in it.
func covers(key, path string) bool {
	rest, ok := strings.CutPrefix(path, key)
	return ok && (rest == "" || strings.ContainsAny(rest[:1], ".["))
}

// Keys stands for a configuration: a digest of the value of each key, by path, of a
// list also of the number of its items, of a section that may be left out whether it
// is there. Two configurations are the same where their Keys are.
type Keys map[string]string

// KeysOf returns the Keys of a configuration.
func KeysOf(c *Config) Keys {
	k := make(Keys)
	eachValue("", reflect.ValueOf(c).Elem(), k.put)
	// The agent is one of the backend that names this member.
	i := slices.IndexFunc(c.Backends, func(b proxy.BackendConfig) bool { return b.Agent == c.Name })
	if c.Agent != nil && i >= 0 {
		k.put("agent", c.Backends[i].Name)
	}
	return k
}

func (k Keys) put(path string, value any) {
	sum := sha256.Sum256([]byte(fmt.Sprintf("%q", fmt.Sprint(value))))
	k[path] = hex.EncodeToString(sum[:8])
}

// Differ returns the paths at which two configurations differ, and those of them that
// count only after a restart. Of a list with more or fewer items, and of a section
// that only one has, it is the path of the whole.
func Differ(old, next Keys) (changed, restart []string) {
	differs := make(map[string]bool)
	for path, digest := range old {
		differs[path] = next[path] != digest
	}
	for path, digest := range next {
		differs[path] = old[path] != digest
	}
	for path, is := range differs {
		if is && !within(differs, path) {
			changed = append(changed, path)
		}
	}
	slices.Sort(changed)
	for _, path := range changed {
		if needsRestart(path) {
			restart = append(restart, path)
		}
	}
	return changed, restart
}

// within tells whether something around the path differs as a whole.
func within(differs map[string]bool, path string) bool {
	for path = parent(path); path != ""; path = parent(path) {
		if differs[path] {
			return true
		}
	}
	return false
}

// AfterReload returns what holds after next was loaded while old is in force: next, but
// old where a restart is needed.
func AfterReload(old, next *Config) *Config {
	c := *next
	keep("", reflect.ValueOf(&c).Elem(), reflect.ValueOf(old).Elem())
	return &c
}

// keep writes to v what of old needs a restart. A list is kept as a whole or not at all.
func keep(path string, v, old reflect.Value) {
	if v.Kind() == reflect.Struct {
		for key, i := range fieldsOf(v.Type()) {
			keep(join(path, key), v.Field(i), old.Field(i))
		}
		return
	}
	if needsRestart(path) {
		v.Set(old)
	}
}
