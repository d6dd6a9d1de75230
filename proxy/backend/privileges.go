package backend

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/proxy/auth"
)

// WithoutStatistics says what is lost if the monitor role has neither pg_monitor nor pg_read_all_stats.
const WithoutStatistics = "pgproxy cannot see the replication state, the server's free connection slots or commits that wait for a standby, " +
	"and after a failover a standby may get no reads until its next restartpoint"

// authQueryUnusable returns an error if err shows that the auth query refers to a missing object or lacks a
// privilege. Otherwise it returns nil.
func authQueryUnusable(err error) *auth.NoAuthQueryError {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if ok && (pgerrcode.IsSyntaxErrororAccessRuleViolation(e.Code) || e.Code == pgerrcode.InvalidSchemaName) {
		return &auth.NoAuthQueryError{Why: e.Message}
	}
	return nil
}

// noteAuthQuery records the result of an auth query that ran with the settings r.
func (r *Rules) noteAuthQuery(err error) {
	if unusable := authQueryUnusable(err); unusable != nil || err == nil {
		r.noAuthQuery.Store(unusable)
	}
}

// AuthQueryFault returns the server's error if no client can log in, because the last auth query was unusable and
// there is no user file. Otherwise it returns "".
func (c *Connector) AuthQueryFault() string {
	r := c.rules.Load()
	if e := r.noAuthQuery.Load(); e != nil && r.users == nil {
		return e.Why
	}
	return ""
}

// MissingPrivileges logs in to the server at address as the monitor role, and returns a warning for each thing that
// the role may not do. The warnings do not name the server, because all servers of a cluster have the same roles.
func (c *Connector) MissingPrivileges(ctx context.Context, address string) (warnings []string, err error) {
	config, err := c.ProbeConfig(address)
	if err != nil {
		return nil, err
	}
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	r := c.rules.Load()
	if r.separateAuthDatabase() {
		config.Database = r.authDatabase
		if conn, err = pgconn.ConnectConfig(ctx, config); err != nil {
			if refused, ok := errors.AsType[*pgconn.PgError](err); ok {
				return []string{"the monitor role cannot connect to auth.database: " + refused.Message}, nil
			}
			return nil, err
		}
		defer conn.Close(ctx)
	}
	if !r.users.Only() {
		err := conn.ExecParams(ctx, r.authQuery, [][]byte{[]byte(r.monitor.User)}, nil, nil, nil).Read().Err
		switch unusable := authQueryUnusable(err); {
		case unusable != nil && r.users == nil:
			warnings = append(warnings, fmt.Sprintf("no client can log in, because %v; run the output of pgproxy setup-sql as a superuser, or set auth.user_file", unusable))
		case unusable != nil:
			warnings = append(warnings, fmt.Sprintf("only the users in auth.user_file can log in, because %v; set auth.user_file_only if that is intended", unusable))
		case err != nil:
			return nil, fmt.Errorf("run the auth query: %w", err)
		}
	}
	row, err := lastRow(ctx, conn, "SELECT pg_catalog.pg_has_role('pg_read_all_stats', 'USAGE')")
	if err != nil {
		return warnings, fmt.Errorf("check the monitor role's privileges: %w", err)
	}
	if string(row[0]) != "t" {
		warnings = append(warnings, "the monitor role lacks pg_monitor: "+WithoutStatistics)
	}
	return warnings, nil
}
