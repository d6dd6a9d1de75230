package configs

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/proxy"
)

// restarts lists the keys and sections whose changes take effect only after a restart. A reload applies all
// others.
var restarts = []string{
	"name", "data_dir", "listen.address", "listen.unix_socket_dir", "listen.driver", "listen.loops", "failover.mode",
	"agent", "watchdog", "pcp", "metrics.listen", "log.format",
}

// membership matches the keys of the watchdog section that a reload applies nevertheless.
var membership = regexp.MustCompile(`^watchdog\.(?:members|bootstrap)\b`)

// needsRestart reports whether a change at path takes effect only after a restart. For a section or list, it
// reports whether that is true of any key in it.
func needsRestart(path string) bool {
	path = inCluster(path)
	return !membership.MatchString(path) && slices.ContainsFunc(restarts, func(key string) bool { return covers(key, path) || covers(path, key) })
}

// covers reports whether path is key itself or lies inside key.
func covers(key, path string) bool {
	rest, ok := strings.CutPrefix(path, key)
	return ok && (rest == "" || strings.ContainsAny(rest[:1], ".["))
}

// Keys maps each key path of a configuration to a digest of its value. It also has a digest for the length of
// each list of sections, such as backends, and for the presence of each optional section. Two configurations
// can be compared by their Keys alone.
type Keys map[string]string

// KeysOf returns the Keys of a configuration.
func KeysOf(c *Config) Keys {
	k := make(Keys)
	eachValue("", reflect.ValueOf(c).Elem(), k.put)
	// Include the name of the agent's backend in the agent section, so that changing it needs a restart.
	i := slices.IndexFunc(c.Backends, func(b proxy.BackendConfig) bool { return b.Agent == c.Name })
	if c.Agent != nil && i >= 0 {
		k.put("agent", c.Backends[i].Name)
	}
	if c.Witness() { // a member becomes a witness, or stops being one, only with a restart
		k.put("watchdog", "witness")
	}
	return k
}

func (k Keys) put(path string, value any) {
	sum := sha256.Sum256([]byte(fmt.Sprintf("%q", fmt.Sprint(value))))
	k[path] = hex.EncodeToString(sum[:8])
}

// Differ returns the paths at which two configurations differ, and the subset that needs a restart. If a
// list's length differs, or only one configuration has a section, it returns the path of the list or section
// instead of the keys inside.
func Differ(old, next Keys) (changed, restart []string) {
	differs := make(map[string]bool)
	for path, digest := range old {
		differs[path] = next[path] != digest
	}
	for path, digest := range next {
		differs[path] = old[path] != digest
	}
	for path, is := range differs {
		if is && !ancestorDiffers(differs, path) {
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

// ancestorDiffers reports whether a section or list that contains path differs as a whole.
func ancestorDiffers(differs map[string]bool, path string) bool {
	for path = parent(path); path != ""; path = parent(path) {
		if differs[path] {
			return true
		}
	}
	return false
}

// AfterReload returns the configuration that is in effect after reloading from old to next. It equals next,
// except that keys that need a restart keep their old values.
func AfterReload(old, next *Config) *Config {
	c := *next
	keepRestartValues("", reflect.ValueOf(&c).Elem(), reflect.ValueOf(old).Elem())
	c.Backends = backendsAfterReload(c.Backends, old.Backends, next.Failover, old.Failover)
	if old.Watchdog != nil && next.Watchdog != nil {
		c.Watchdog = old.Watchdog.AfterReload(next.Watchdog, old.Name)
	}
	c.Clusters = slices.Clone(c.Clusters)
	for i := range c.Clusters {
		if was := old.Cluster(c.Clusters[i].Name); was != nil {
			keepRestartValues(clusterPath(was.Name), reflect.ValueOf(&c.Clusters[i]).Elem(), reflect.ValueOf(was).Elem())
			c.Clusters[i].Backends = backendsAfterReload(c.Clusters[i].Backends, was.Backends, next.Clusters[i].Failover, was.Failover)
		}
	}
	return &c
}

// keepRestartValues copies the values that need a restart from old to v. A list is copied entirely or not at
// all.
func keepRestartValues(path string, v, old reflect.Value) {
	if v.Kind() == reflect.Struct {
		for key, i := range fieldsOf(v.Type()) {
			keepRestartValues(join(path, key), v.Field(i), old.Field(i))
		}
		return
	}
	if needsRestart(path) {
		v.Set(old)
	}
}

// Texts returns the value of each key of c as a text. The values may be secret.
func Texts(c *Config) map[string]string {
	all := make(map[string]string)
	eachValue("", reflect.ValueOf(c).Elem(), func(path string, value any) { all[path] = fmt.Sprint(value) })
	return all
}
