package agent

import (
	"context"
	"fmt"

	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
)

// insufficientSettings describes the settings that are lower on the running standby than on its primary, or
// returns "". It reads the primary's values from the control file, where replay stores them before comparing
// them (xlog_redo in xlog.c).
func (a *Agent) insufficientSettings(ctx context.Context) (string, error) {
	results, err := a.server.Conn.Run(ctx, local.LimitsQuery())
	if err != nil {
		return "", fmt.Errorf("query the local server: %w", err)
	}
	own, err := local.ParseLimits(query.Text(results[0])[0])
	if err != nil {
		return "", err
	}
	c, err := a.server.ReadControl(ctx)
	if err != nil {
		return "", err
	}
	return own.Below(c.Limits).String(), nil
}
