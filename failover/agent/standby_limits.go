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

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/run"
)

func limitsQuery() string {
	columns := make([]string, len(datadir.StandbyLimits))
	for i, l := range datadir.StandbyLimits {
		columns[i] = "current_setting('" + l.Name + "')"
	}
	return "SELECT " + strings.Join(columns, ", ")
}

func queryLimits(ctx context.Context, conn query.Conn) (datadir.Limits, error) {
	row, err := query.Row(ctx, conn, limitsQuery())
	if err != nil {
		return datadir.Limits{}, err
	}
	return parseLimits(row)
}

func parseLimits(row []string) (datadir.Limits, error) {
	var own datadir.Limits
	r := query.Reader{Row: row}
	for i := range own {
		own[i] = r.Number()
	}
	return own, r.Err
}

// insufficientSettings describes the settings that are lower on the running standby than on its primary, or
// returns "". It reads the primary's values from the control file, where replay stores them before comparing
// them (xlog_redo in xlog.c).
func (a *Agent) insufficientSettings(ctx context.Context) (string, error) {
	results, err := a.localConn.Run(ctx, limitsQuery())
	if err != nil {
		return "", fmt.Errorf("query the local server: %w", err)
	}
	own, err := parseLimits(query.Text(results[0])[0])
	if err != nil {
		return "", err
	}
	c, err := a.readControl(ctx)
	if err != nil {
		return "", err
	}
	return own.Below(c.Limits).String(), nil
}

// checkRestart returns an error if the running standby could not be restarted with limits as high as the
// primary's.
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
		return fmt.Errorf("raise these settings in the server's configuration, because pgproxy cannot override them with agent.start_command: %v", short)
	}
	return nil
}

// configuredShortages returns the settings that the configuration of a stopped standby sets lower than its
// primary had them. It returns nil for a server without standby.signal.
func (a *Agent) configuredShortages(ctx context.Context, options []string) datadir.Shortages {
	if !disk.Exists(filepath.Join(a.dataDir(), "standby.signal")) {
		return nil
	}
	c, err := a.readControl(ctx)
	if err != nil {
		// The server reports the error itself when it starts.
		return nil
	}
	own := c.Limits
	var asked sync.WaitGroup
	for i, l := range datadir.StandbyLimits {
		asked.Go(func() {
			value, err := a.configuredValue(ctx, options, l.Name)
			n, parseErr := strconv.ParseUint(value, 10, 31)
			if err == nil && parseErr == nil {
				own[i] = n
			}
		})
	}
	asked.Wait()
	return own.Below(c.Limits)
}

// configuredValue returns the value that the configuration files and options give to a setting. The server
// need not be running. An error usually means that the configuration is invalid.
func (a *Agent) configuredValue(ctx context.Context, options []string, name string) (string, error) {
	args := slices.Concat([]string{"-D", a.Paths().Data}, options, []string{"-C", name})
	out, err := a.command(ctx, "postgres", args...).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return "", fmt.Errorf("read the server's configuration: %s", run.LastLines(logPrefix.ReplaceAllString(string(exit.Stderr), "$1"), 3))
	}
	if err != nil {
		return "", fmt.Errorf("read the server's configuration: %w", err)
	}
	return strings.TrimSpace(string(out)), nil
}

// logPrefix matches the prefix of a server log line, such as the timestamp. It is removed so that repeated
// attempts produce the same error text.
var logPrefix = regexp.MustCompile(`(?m)^.*?((?:LOG|FATAL|DETAIL|HINT): )`)

// readControl runs pg_controldata and parses its output.
func (a *Agent) readControl(ctx context.Context) (datadir.Control, error) {
	out, err := a.command(ctx, "pg_controldata", "-D", a.Paths().Data).Output()
	if err != nil {
		return datadir.Control{}, fmt.Errorf("run pg_controldata: %w", commandError(err))
	}
	return datadir.ParseControl(string(out))
}
