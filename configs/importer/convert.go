package importer

import (
	"regexp"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// duration returns a rule.convert function that stores the setting as a duration under the given key.
func duration(path string) func(*translation, setting) {
	return func(t *translation, s setting) { t.doc.set(path, t.durationValue(s), s, "") }
}

// boolean is like duration, for a Boolean value.
func boolean(path string) func(*translation, setting) {
	return func(t *translation, s setting) {
		on, ok := pgconf.ParseBool(s.value)
		t.doc.set(path, on || !ok && t.intValue(s) != 0, s, "") // PgBouncer's switches are integers
	}
}

// loginTimeout converts the time limit for authentication, in which 0 means no limit.
func loginTimeout(t *translation, s setting) {
	t.setLimited("listen.startup.timeout", s, 10*time.Minute)
}

// setLimited stores a time limit for which 0 means no limit. pgproxy's key accepts at most longest.
func (t *translation) setLimited(path string, s setting, longest time.Duration) {
	d := t.durationValue(s)
	if d == 0 || d > longest {
		d = longest
		t.addNote(Unsupported, s, path+" is set to its maximum, "+shortDuration(longest))
	}
	t.doc.set(path, d, s, "")
}

// idleLimit converts client_idle_limit to an idle timeout for all users, both inside and outside
// transactions.
func idleLimit(t *translation, s setting) {
	if d := t.durationValue(s); d > 0 {
		t.doc.set("limits[0].idle", d, s, "")
		t.doc.set("limits[0].idle_in_transaction", d, s, "")
	}
}

// keepalive returns a rule.convert function for a key of listen.keepalive. It is not called for PgBouncer's
// default of 0, which selects the operating system's value.
func keepalive(key string) func(*translation, setting) {
	return func(t *translation, s setting) {
		if t.isSet("tcp_user_timeout") { // userTimeout sets all three keys
			return
		}
		if n := t.intValue(s); key == "count" {
			t.doc.set("listen.keepalive.count", n, s, "")
		} else {
			t.doc.set("listen.keepalive."+key, time.Duration(n)*time.Second, s, "")
		}
	}
}

// userTimeout converts tcp_user_timeout, which is in milliseconds, to keepalive settings with that total. As in the kernel,
// it overrides tcp_keepcnt. tcp_keepidle and tcp_keepintvl are kept as far as they fit into the total.
func userTimeout(t *translation, s setting) {
	const shortest, longest, maxCount = 2, 9 * 60 * 60, 127 // the ranges of listen.keepalive; all times are in seconds
	wanted := (t.intValue(s) + 999) / 1000
	total := min(max(wanted, shortest), longest)
	if total != wanted {
		t.addNote(Unsupported, s, "the times of listen.keepalive add up to "+shortDuration(time.Duration(total)*time.Second)+" instead")
	}
	idle, interval := t.intValue(t.get("tcp_keepidle")), t.intValue(t.get("tcp_keepintvl"))
	if idle <= 0 || idle >= total {
		idle = total / 2
	}
	if rest := total - idle; interval <= 0 || interval > rest || rest/interval > maxCount {
		interval = max(rest/3, 1)
	}
	count := (total - idle) / interval
	idle = total - count*interval
	t.doc.set("listen.keepalive.idle", time.Duration(idle)*time.Second, s, "")
	t.doc.set("listen.keepalive.interval", time.Duration(interval)*time.Second, s, "")
	t.doc.set("listen.keepalive.count", count, s, "")
}

// functionName matches a function name with an optional schema. It captures only the name, because
// balance.read_functions and write_functions take no schemas.
var functionName = regexp.MustCompile(`^(?:[A-Za-z_][\w$]*\.)?([A-Za-z_][\w$]*)$`)

// functions returns a rule.convert function for a list of function names. pgpool-II also allows regular
// expressions in the list; those are reported as unsupported.
func functions(key string) func(*translation, setting) {
	return func(t *translation, s setting) {
		var names []string
		for _, item := range strings.Split(s.value, ",") {
			item = strings.TrimSuffix(strings.TrimPrefix(strings.TrimSpace(item), "^"), "$")
			if m := functionName.FindStringSubmatch(item); m != nil {
				names = append(names, strings.ToLower(m[1]))
			} else if item != "" {
				t.addNote(Unsupported, s, "pgproxy accepts only function names, not regular expressions; list the functions that "+item+" matches")
			}
		}
		if len(names) > 0 {
			t.doc.set(key, names, s, "")
		}
	}
}

// primaryPatterns converts pgpool-II's semicolon-separated regular expressions. As in pgpool-II, each one
// must match the whole statement, ignoring case.
func primaryPatterns(t *translation, s setting) {
	var all []string
	for _, item := range strings.Split(strings.ReplaceAll(s.value, `\;`, "\x00"), ";") {
		if item = strings.TrimSpace(strings.ReplaceAll(item, "\x00", ";")); item != "" {
			item = strings.TrimSuffix(strings.TrimPrefix(item, "^"), "$")
			all = append(all, `(?is)^(?:`+item+`)$`)
		}
	}
	if len(all) > 0 {
		t.doc.set("balance.primary_patterns", all, s, "")
	}
}

func balancing(t *translation, s setting) {
	if !t.boolValue(s.name) {
		t.doc.set("balance.mode", "off", s, "")
	}
}

// clustering warns if the servers use a replication mode other than PostgreSQL's streaming replication.
func clustering(t *translation, s setting) {
	if strings.EqualFold(s.value, "raw") || s.name == "replication_mode" && !t.boolValue(s.name) {
		return
	}
	t.addFirstNote(s, "pgproxy requires PostgreSQL's streaming replication between the servers; set it up before you migrate (docs/installation.md)")
}

func logLevel(t *translation, s setting) {
	switch level := strings.ToLower(s.value); {
	case strings.HasPrefix(level, "debug"):
		t.doc.set("log.level", "debug", s, "")
	case level == "error" || level == "log" || level == "fatal" || level == "panic":
		t.doc.set("log.level", "error", s, "")
	}
}

func verbose(t *translation, s setting) {
	if t.intValue(s) > 0 {
		t.doc.set("log.level", "debug", s, "")
	}
}
