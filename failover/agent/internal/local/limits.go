package local

import (
	"context"
	"strings"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
)

// LimitsQuery returns the query for the running values of datadir.StandbyLimits.
func LimitsQuery() string {
	columns := make([]string, len(datadir.StandbyLimits))
	for i, l := range datadir.StandbyLimits {
		columns[i] = "current_setting('" + l.Name + "')"
	}
	return "SELECT " + strings.Join(columns, ", ")
}

// QueryLimits returns the running values of datadir.StandbyLimits.
func QueryLimits(ctx context.Context, conn query.Conn) (datadir.Limits, error) {
	row, err := query.Row(ctx, conn, LimitsQuery())
	if err != nil {
		return datadir.Limits{}, err
	}
	return ParseLimits(row)
}

// ParseLimits reads the result of LimitsQuery.
func ParseLimits(row []string) (datadir.Limits, error) {
	var own datadir.Limits
	r := query.Reader{Row: row}
	for i := range own {
		own[i] = r.Number()
	}
	return own, r.Err
}
