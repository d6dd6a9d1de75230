package agent

import (
	"context"
	"fmt"
	"strings"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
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
	results, err := a.server.Conn.Run(ctx, limitsQuery())
	if err != nil {
		return "", fmt.Errorf("query the local server: %w", err)
	}
	own, err := parseLimits(query.Text(results[0])[0])
	if err != nil {
		return "", err
	}
	c, err := a.server.ReadControl(ctx)
	if err != nil {
		return "", err
	}
	return own.Below(c.Limits).String(), nil
}
