package configs

import (
	"fmt"
	"reflect"
	"strings"
	"time"
)

// These are the values that eachValue passes for a list and for an optional section.
type (
	itemCount int
	omitted   bool
)

// eachValue calls visit with the value of each key below path. It also calls visit with an itemCount for each
// list of sections, and with an omitted value for each optional section.
func eachValue(path string, v reflect.Value, visit func(path string, value any)) {
	switch {
	case v.Kind() == reflect.Pointer:
		visit(path, omitted(v.IsNil()))
		if !v.IsNil() {
			eachValue(path, v.Elem(), visit)
		}
	case v.Kind() == reflect.Struct:
		for key, i := range fieldsOf(v.Type()) {
			eachValue(join(path, key), v.Field(i), visit)
		}
	case path == "clusters":
		// Identify a cluster by its name, so that adding or removing one does not change the others.
		for i := range v.Len() {
			entry := clusterPath(v.Index(i).Addr().Interface().(*ClusterConfig).Name)
			visit(entry, omitted(false))
			eachValue(entry, v.Index(i), visit)
		}
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Struct:
		visit(path, itemCount(v.Len()))
		for i := range v.Len() {
			eachValue(fmt.Sprintf("%s[%d]", path, i), v.Index(i), visit)
		}
	case v.Kind() == reflect.Slice:
		items := make([]string, v.Len())
		for i := range items {
			items[i] = fmt.Sprintf("%q", v.Index(i).Interface())
		}
		visit(path, strings.Join(items, " "))
	default:
		visit(path, v.Interface())
	}
}

// clusterPath returns the path of a cluster in Keys.
func clusterPath(name string) string { return "clusters[" + name + "]" }

// longestValue is the longest value that Explain shows, in bytes. Longer values, such as SQL, would not
// be readable in a one-line message.
const longestValue = 60

// Explain appends the old and new value to each changed path, as in "pool.size 50 -> 3". It returns only the
// path for a whole section or list of sections, and for a value that is long or has several lines. It does
// the same for the settings of the agent, the virtual IPs and on_event, whose commands and URLs may contain secrets.
func Explain(old, next *Config, changed []string) []string {
	before, after := valueStrings(old), valueStrings(next)
	all := make([]string, len(changed))
	for i, path := range changed {
		all[i] = path
		wholeCluster := strings.HasPrefix(path, "clusters[") && inCluster(path) == path
		switch was, is := before[path], after[path]; {
		case wholeCluster && before[path+".max_clients"] == "": // every cluster has that key
			all[i] += " added"
		case wholeCluster:
			all[i] += " removed"
		case was != "" && is != "" && !strings.HasPrefix(path, "agent.") && !strings.HasPrefix(path, "vip[") && !strings.HasPrefix(path, "on_event["):
			all[i] += " " + was + " -> " + is
		}
	}
	return all
}

// valueStrings returns the short, single-line values of a configuration as strings, by path.
func valueStrings(c *Config) map[string]string {
	all := make(map[string]string)
	eachValue("", reflect.ValueOf(c).Elem(), func(path string, value any) {
		var text string
		switch v := value.(type) {
		case itemCount, omitted:
			return
		case time.Duration:
			text = short(v)
		default:
			text = fmt.Sprint(v)
		}
		if text == "" {
			text = `""`
		}
		if len(text) <= longestValue && !strings.Contains(text, "\n") {
			all[path] = text
		}
	})
	return all
}
