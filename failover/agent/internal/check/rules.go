package check

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
)

// rulesQuery returns the rules in the server's HBA file, the paths of that file and of pg_ident.conf, and the time at
// which the server last loaded them.
const rulesQuery = `SELECT json_build_object('rules', (SELECT json_agg(r) FROM pg_hba_file_rules r),
	'file', current_setting('hba_file'), 'ident', current_setting('ident_file'), 'loaded', extract(epoch FROM pg_conf_load_time()))`

// hbaErrorColumns adds the path of the HBA file and its first error to local.InvalidLineQuery. It cuts the errors that can
// quote a part of a password. The view does not translate them.
const hbaErrorColumns = `, current_setting('hba_file'), (SELECT regexp_replace(coalesce(error, 'see pg_hba_file_rules'),
	'^(authentication option not in name=value format|unrecognized authentication option name|invalid connection type|could not parse \w+ \w+).*', '\1')
	FROM pg_hba_file_rules WHERE type IS NULL LIMIT 1)`

// loadedRules describes the HBA rules that are in effect.
type loadedRules struct {
	at    float64
	rules []readiness.Rule
	// refused has the lines of the logins that the rules seem to refuse. Real logins judge those, and behind NAT they come
	// from other addresses than refusedLogins assumes.
	refused []string
}

// checkRules checks the HBA file. Real logins judge the rules that are in effect. The rules of an edited file take
// effect with the next reload, which is part of every promotion, so they are a defect if they certainly refuse a needed
// login, and otherwise a note.
func (c *pass) checkRules(ctx context.Context, conn query.Conn) error {
	file := c.deps.Server.Layout().HBAFile
	if file != "" && !c.checkAccess(file, unix.R_OK, cluster.CanStart) {
		return nil
	}
	invalid, err := query.Row(ctx, conn, local.InvalidLineQuery+hbaErrorColumns)
	if err != nil {
		return err
	} else if invalid[0] != "" {
		c.cannotStart(fmt.Errorf("the server's HBA file %s has an error in %s: %s", invalid[1], invalid[0], invalid[2]), "correct that file on "+c.server.Name)
		return nil
	}
	var hba struct {
		Rules       []readiness.Rule
		File, Ident string
		Loaded      float64
	}
	if err := queryJSON(ctx, conn, rulesQuery, &hba); err != nil {
		return err
	}
	loaded, before := time.UnixMicro(int64(hba.Loaded*1e6)), cmp.Or(c.k.rules.Load(), new(loadedRules))
	edited := changedAfter(hba.File, loaded) || slices.ContainsFunc(hba.Rules, func(r readiness.Rule) bool { return changedAfter(r.File, loaded) })
	if before.at == hba.Loaded { // Only a comparison shows the edit of a file with names, or that an edit has changed no rule.
		edited = !reflect.DeepEqual(before.rules, hba.Rules)
	}
	if !edited && c.values.Configured["ssl"] == c.values.Running["ssl"] {
		_, lines := c.refusedLogins(hba.Rules, nil)
		c.k.rules.Store(&loadedRules{hba.Loaded, hba.Rules, lines})
	} else if refused, lines := c.refusedLogins(hba.Rules, before.refused); len(refused) > 0 {
		c.add(partServer, cluster.Defect{
			Blocks: cluster.AllAbilities, Advice: admitAdvice(c.server.Name, lines...),
			Text: fmt.Sprintf("after the next reload, %s would refuse %s", filepath.Clean(hba.File), strings.Join(refused, ", ")),
		})
	} else if edited {
		c.noteUnloaded(hba.File)
	}
	if changedAfter(hba.Ident, loaded) && slices.ContainsFunc(hba.Rules, readiness.Rule.HasMap) {
		c.noteUnloaded(hba.Ident)
	}
	return nil
}

func (c *pass) noteUnloaded(file string) {
	c.add(partServer, cluster.Defect{
		Text:   filepath.Clean(file) + " has changed since the last reload: pgproxy cannot judge its rules, which a failover would apply",
		Advice: readiness.Run(c.server.Name, readiness.Psql(readiness.Reload)),
	})
}

// refusedLogins describes the logins of pgproxy that the rules certainly refuse, and returns the lines that would admit
// them. It leaves out the logins whose line is in except.
func (c *pass) refusedLogins(rules []readiness.Rule, except []string) (refused, lines []string) {
	try := func(who string, attempt readiness.Attempt, line string) {
		known := slices.Contains(lines, line) || slices.Contains(except, line)
		if attempt.TLS = c.values.Configured["ssl"] == "on"; attempt.Refused(rules) && !known {
			refused, lines = append(refused, who), append(lines, line)
		}
	}
	if own, known := c.ownAttempt(); known && !own.From.IsValid() {
		try("the agent", own, readiness.SocketLine(own.User))
	}
	for _, from := range c.memberAddresses() {
		if l := (readiness.Login{User: c.monitor.User, Database: c.monitor.Database}); l.User != "" {
			try(fmt.Sprintf("the role %s from %s", l.User, from), c.monitor.Attempt(l, from), readiness.MemberLine(from))
		}
	}
	for i := range c.backends {
		from, known := ipOf(c.deps.Peers.Address(&c.backends[i]))
		for _, l := range readiness.ReplicationLogins(c.replication.User) {
			if known && c.backends[i].Name != c.server.Name {
				try(fmt.Sprintf("the role %s from %s", l.User, from), c.replication.Attempt(l, from), readiness.ReplicationLine(l.User, from))
			}
		}
	}
	return refused, lines
}

// changedAfter reports whether a file was changed or replaced after t. It uses the change time, which no tool preserves.
func changedAfter(path string, t time.Time) bool {
	var info unix.Stat_t
	return unix.Stat(path, &info) == nil && time.Unix(info.Ctim.Unix()).After(t)
}
