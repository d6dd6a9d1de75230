package agent

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// This file describes the server's configuration, so that the members can compare it with that of the other servers.

// isCompared reports whether the setting with this lower-case name should be the same on all servers. The stack and
// huge pages can be shared, but may depend on the host's operating system.
func isCompared(name string) bool {
	return !pgconf.BelongsToHost(name) && !pgconf.BelongsToRole(name) && name != "max_stack_depth" && !strings.HasPrefix(name, "huge_page")
}

// plainText matches the settings of type string that cannot contain a secret.
var plainText = regexp.MustCompile(`(?i)^(.*_preload_libraries|.*timezone|datestyle|default_text_search_config|search_path|lc_.*|log_destination)$`)

// Members of earlier releases compare all of cluster.Local.Settings. That field therefore keeps its selection: the
// settings from pg_settings that are not strings, without earlierOmitted, and earlierTexts.
var (
	earlierOmitted = regexp.MustCompile(`^(recovery_|hot_standby|max_standby_|wal_receiver_|sync_replication_slots$|archive_mode$|default_transaction_read_only$)`)
	earlierTexts   = []string{"shared_preload_libraries", "session_preload_libraries", "TimeZone", "default_text_search_config"}
)

// comparedSettingsQuery returns the name, the value and the type of each setting that does not have its default, and
// whether the value is from pg_settings. That view hides the server's value of a setting that the agent's session
// overrides, and lacks custom settings. Those values come from the files.
const comparedSettingsQuery = query.Quietly + `SELECT name, current_setting(name), vartype, true FROM pg_settings
	WHERE source IN ('configuration file', 'command line') AND setting IS DISTINCT FROM boot_val
UNION ALL SELECT coalesce(s.name, lower(f.name)), f.setting, coalesce(vartype, 'string'), false
	FROM pg_file_settings f LEFT JOIN pg_settings s ON lower(s.name) = lower(f.name)
	WHERE applied AND (s.name IS NULL OR source NOT IN ('configuration file', 'command line', 'default', 'override'))
	AND lower(f.setting) IS DISTINCT FROM lower(boot_val)`

// comparedSettings holds the values of cluster.Local.Settings and MoreSettings.
type comparedSettings struct{ earlier, more cluster.Values }

// rulesInterval is how often the agent reads the HBA rules for its report, unless the server has reloaded.
const rulesInterval = time.Minute

// comparedRules holds the server's HBA rules, and the entries of MoreSettings for them and for the user name maps.
type comparedRules struct {
	rules   []string
	digests cluster.Values
	invalid string // result of local.InvalidLineQuery
	loaded  string // pg_conf_load_time before they were read
	at      time.Time
}

func (a *Agent) readComparedSettings(ctx context.Context, conn query.Conn) (c comparedSettings, err error) {
	rows, err := query.Rows(ctx, conn, comparedSettingsQuery)
	if err != nil {
		return c, fmt.Errorf("read the server's settings: %w", err)
	}
	c.earlier, c.more = cluster.Values{}, cluster.Values{}
	for _, row := range rows {
		switch name, value, text := row[0], row[1], row[2] == "string"; {
		case !isCompared(strings.ToLower(name)):
		case a.logical.Controls(name):
		case row[3] == "t" && (!text && !earlierOmitted.MatchString(name) || slices.Contains(earlierTexts, name)):
			c.earlier[name] = value
		case text && value == "(disabled)" && name == "archive_command": // shown while archive_mode is off
		default:
			c.more[name] = a.comparedValue(name, value, text)
		}
	}
	return c, nil
}

// readComparedRules reads the HBA rules and the user name maps. conn must not be the persistent one: the server resolves the
// names of RADIUS servers while it parses the rules, which would block a promotion while DNS is down.
func (a *Agent) readComparedRules(ctx context.Context, conn query.Conn) (c comparedRules, err error) {
	if c.rules, err = a.hbaRules(ctx, conn); err != nil {
		return c, err
	}
	c.digests = cluster.Values{cluster.ServerRules: a.digest(strings.Join(c.rules, "\n"))}
	if a.server.Layout().Version >= 150000 {
		rows, err := query.Rows(ctx, conn, "SELECT map_name, sys_name, pg_username FROM pg_ident_file_mappings")
		if err != nil {
			return c, fmt.Errorf("read the server's user name maps: %w", err)
		}
		c.digests[cluster.ServerMaps] = a.digest(fmt.Sprintf("%q", rows))
	}
	return c, nil
}

// InvalidHBALine returns the place of an error in the server's HBA file, such as "line 7", or "" if there is none.
// readAt is when the agent has last read the file. It does so within seconds after a reload.
func (a *Agent) InvalidHBALine() (place string, readAt time.Time) {
	last := cmp.Or(a.problems.rules.Load(), new(comparedRules))
	return last.invalid, last.at
}

// updateRules reads the rules for the report if they are old or invalid, or if the server has reloaded.
func (f *problemFinder) updateRules(ctx context.Context) error {
	row, err := query.Row(ctx, f.a.server.Conn, "SELECT extract(epoch FROM pg_conf_load_time())")
	if last := f.rules.Load(); err != nil || last != nil && last.invalid == "" && last.loaded == row[0] && time.Since(last.at) < rulesInterval {
		return err
	}
	conn, err := f.a.server.Connect(ctx)
	if err != nil {
		return err
	}
	defer query.Close(conn)
	rules, err := f.a.readComparedRules(ctx, conn)
	if err != nil {
		return err
	}
	invalid, err := query.Row(ctx, conn, local.InvalidLineQuery)
	if err == nil {
		rules.invalid, rules.loaded, rules.at = invalid[0], row[0], time.Now()
		f.rules.Store(&rules)
	}
	return err
}

// comparedValue returns the form in which the value of a setting leaves this host. A text may name this host's
// directories, and may contain a password.
func (a *Agent) comparedValue(name, value string, text bool) string {
	if !text || value == "" || plainText.MatchString(name) {
		return value
	}
	if l := a.server.Layout(); l.ConfigFile != "" {
		value = strings.NewReplacer(l.DataDirectory+"/", "$DIR/", filepath.Dir(l.ConfigFile)+"/", "$DIR/").Replace(value)
	}
	return a.digest(value)
}

// digest returns the value that stands for a text in a comparison.
func (a *Agent) digest(text string) string {
	if a.deps.Digest == nil {
		return "(hidden)"
	}
	return a.deps.Digest(text)
}

// hbaRulesQuery returns each HBA rule without its options, the options, and whether they may contain a password.
const hbaRulesQuery = `SELECT CASE WHEN error IS NOT NULL THEN '(a line with an error)' ELSE
	concat_ws(' ', type, array_to_string(database, ','), array_to_string(user_name, ','), address, netmask, auth_method) END,
	array_to_string(options, ' '), EXISTS (SELECT FROM unnest(options) o WHERE o !~ '^(map|clientcert|clientname)=') FROM pg_hba_file_rules`

// hbaRules returns the rules in the server's HBA file, in order.
func (a *Agent) hbaRules(ctx context.Context, conn query.Conn) (rules []string, err error) {
	rows, err := query.Rows(ctx, conn, hbaRulesQuery)
	if err != nil {
		return nil, fmt.Errorf("read the server's HBA rules: %w", err)
	}
	for _, row := range rows {
		if row[2] == "t" {
			row[1] = a.digest(row[1])
		}
		rules = append(rules, strings.TrimSpace(row[0]+" "+row[1]))
	}
	return rules, nil
}

// emptiesSettings reports whether the agent has emptied restore_command or the archive settings for a while.
func (a *Agent) emptiesSettings() bool {
	return a.server.AutoConf.Overridden("restore_command") || a.server.AutoConf.Overridden("archive_command") || a.endCommand.Active()
}

// Describe returns the current configuration of the running server, for a comparison with other servers.
func (a *Agent) Describe(ctx context.Context) (*cluster.ServerConfiguration, error) {
	conn, err := a.server.Connect(ctx)
	if err != nil {
		return nil, err
	}
	defer query.Close(conn)
	c, err := a.readComparedSettings(ctx, conn)
	if err != nil {
		return nil, err
	}
	if last := a.problems.settings.Load(); last != nil && last.more != nil && a.emptiesSettings() {
		c.more = last.more
	}
	rules, err := a.readComparedRules(ctx, conn)
	if err != nil {
		return nil, err
	}
	d := &cluster.ServerConfiguration{Backend: a.deps.Backend, Settings: c.earlier.With(c.more).With(rules.digests), Rules: rules.rules}
	if d.Pending, err = pendingSettings(ctx, conn, nil); err != nil {
		return nil, err
	}
	d.Extensions, d.Unchecked, err = a.extensions.check(ctx, conn, 0, describeDatabases)
	d.Needs = a.extensions.needs()
	return d, err
}
