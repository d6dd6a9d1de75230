package agent

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// standbyLimits are the settings of which a standby must not have less than its primary: it does not start, or stops
// replaying (PostgreSQL manual, "Hot Standby", "Administrator's Overview").
var standbyLimits = [...]struct {
	name    string
	control string // its line in pg_controldata's output
}{
	{"max_connections", "max_connections setting"},
	{"max_worker_processes", "max_worker_processes setting"},
	{"max_wal_senders", "max_wal_senders setting"},
	{"max_prepared_transactions", "max_prepared_xacts setting"},
	{"max_locks_per_transaction", "max_locks_per_xact setting"},
}

// limits are the values of standbyLimits on a server.
type limits [len(standbyLimits)]uint64

// shortage is a setting of which a standby has less than its primary.
type shortage struct {
	name         string
	own, primary uint64
}

type shortages []shortage

func (own limits) below(primary limits) shortages {
	var all shortages
	for i, l := range standbyLimits {
		if own[i] < primary[i] {
			all = append(all, shortage{l.name, own[i], primary[i]})
		}
	}
	return all
}

// String returns "" when there is none.
func (all shortages) String() string {
	texts := make([]string, len(all))
	for i, s := range all {
		texts[i] = fmt.Sprintf("%s is %d, and %d on its primary", s.name, s.own, s.primary)
	}
	return strings.Join(texts, ", ")
}

// options give a standby as much as its primary has.
func (all shortages) options() []string {
	options := make([]string, len(all))
	for i, s := range all {
		options[i] = limitOption(s.name) + fmt.Sprint(s.primary)
	}
	return options
}

func limitsQuery() string {
	columns := make([]string, len(standbyLimits))
	for i, l := range standbyLimits {
		columns[i] = "current_setting('" + l.name + "')"
	}
	return "SELECT " + strings.Join(columns, ", ")
}

func queryLimits(ctx context.Context, conn execer) (limits, error) {
	row, err := query(ctx, conn, limitsQuery())
	if err != nil {
		return limits{}, err
	}
	return parseLimits(row)
}

func parseLimits(row []string) (limits, error) {
	var own limits
	r := rowReader{row: row}
	for i := range own {
		own[i] = r.number()
	}
	return own, r.err
}

// insufficient says of which settings the running standby has less than its primary; "": of none. The server has what
// it replays of the primary's settings in its control file before it compares them with its own (xlog_redo in xlog.c).
func (a *Agent) insufficientSettings(ctx context.Context) (string, error) {
	results, err := a.localConn.exec(ctx, limitsQuery())
	if err != nil {
		return "", fmt.Errorf("ask the local server: %w", err)
	}
	own, err := parseLimits(textRows(results[0])[0])
	if err != nil {
		return "", err
	}
	c, err := a.readControl(ctx)
	if err != nil {
		return "", err
	}
	return own.below(c.limits).String(), nil
}

// checkRestart returns why the running standby would not come up again with as much as its primary has.
func (a *Agent) checkRestart(ctx context.Context) error {
	host, err := a.startup()
	if err != nil {
		return err
	}
	options := slices.Concat(a.configOption(), host.Options)
	if _, err := a.configuredValue(ctx, options, "port"); err != nil || a.cfg.StartCommand == "" {
		return err
	}
	if short := a.configuredShortages(ctx, options); len(short) > 0 {
		return fmt.Errorf("raise it in its configuration, agent.start_command starts it with that: %v", short)
	}
	return nil
}

// configuredShortages returns of which settings the configuration gives less to a standby, which is about to start, than
// its primary had. A primary needs none.
func (a *Agent) configuredShortages(ctx context.Context, options []string) shortages {
	if !exists(filepath.Join(a.dataDir(), "standby.signal")) {
		return nil
	}
	c, err := a.readControl(ctx)
	if err != nil {
		return nil // the server itself says what is wrong
	}
	own := c.limits
	var asked sync.WaitGroup
	for i, l := range standbyLimits {
		asked.Go(func() {
			value, err := a.configuredValue(ctx, options, l.name)
			n, parseErr := strconv.ParseUint(value, 10, 31)
			if err == nil && parseErr == nil {
				own[i] = n
			}
		})
	}
	asked.Wait()
	return own.below(c.limits)
}

// configured returns what a server that does not run has for a setting. An error is mostly one of its configuration.
func (a *Agent) configuredValue(ctx context.Context, options []string, name string) (string, error) {
	args := slices.Concat([]string{"-D", a.cfg.DataDirectory}, options, []string{"-C", name})
	out, err := a.command(ctx, "postgres", args...).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return "", fmt.Errorf("read its configuration: %s", lastLines(logPrefix.ReplaceAllString(string(exit.Stderr), "$1"), 3))
	}
	if err != nil {
		return "", fmt.Errorf("read its configuration: %w", err)
	}
	return strings.TrimSpace(string(out)), nil
}

// logPrefix is what stands before a message of the server, such as the time: with it each attempt would have another
// error.
var logPrefix = regexp.MustCompile(`(?m)^.*?((?:LOG|FATAL|DETAIL|HINT): )`)

// limitOption begins one of the options of shortages. The server takes hyphens for underscores; nobody else writes them,
// and what the agent has added is not to be taken for the host's.
func limitOption(name string) string { return "--" + strings.ReplaceAll(name, "_", "-") + "=" }

func isLimitOption(option string) bool {
	for _, l := range standbyLimits {
		if strings.HasPrefix(option, limitOption(l.name)) {
			return true
		}
	}
	return false
}
