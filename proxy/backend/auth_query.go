package backend

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/pgproxy/pgproxy/proxy/auth"
)

// Role fetches the password verifier and login attributes of user with the auth query. It runs on the primary
// or, if the primary is unavailable, on a standby. If the user file applies to user, Role sends no query and
// returns a role that does not exist.
func (c *Connector) Role(ctx context.Context, user string) (role auth.Role, err error) {
	if c.Users().Decides(user) {
		return auth.Role{Name: user}, nil
	}
	err = c.monitor.onAnyForLogin(ctx, c.rules.Load().authDatabase, func(ctx context.Context, conn *MonitorConn) error {
		role, err = queryRole(ctx, conn.Conn, conn.rules.authQuery, user)
		conn.rules.noteAuthQuery(err)
		return err
	})
	if unusable := authQueryUnusable(err); unusable != nil {
		err = unusable
	}
	if err != nil {
		return auth.Role{}, fmt.Errorf("look up role: %w", err)
	}
	return role, nil
}

// LeaveAuthDatabase closes the idle connections to auth.database, so that a client can drop or copy it.
func (c *Connector) LeaveAuthDatabase() {
	if c.rules.Load().separateAuthDatabase() {
		c.monitor.closeIdle()
	}
}

// separateAuthDatabase reports whether the auth query runs in another database than pgproxy's other queries.
func (r *Rules) separateAuthDatabase() bool { return r.authDatabase != r.monitor.Database }

// Users returns the current user file, or nil if there is none.
func (c *Connector) Users() *auth.UserFile { return c.rules.Load().users }

// oidSQL selects a role's OID, which the auth query does not return.
const oidSQL = "SELECT oid FROM pg_catalog.pg_roles WHERE rolname = $1::text::name"

// queryRole runs the auth query and oidSQL for user. Both run in one transaction with one snapshot, so the
// OID and the verifier belong to the same role.
func queryRole(ctx context.Context, conn *pgx.Conn, query, user string) (role auth.Role, err error) {
	var batch pgx.Batch
	batch.Queue(query, user)
	batch.Queue(oidSQL, user)
	answers := conn.SendBatch(ctx, &batch)
	defer func() {
		if fail := answers.Close(); err == nil && fail != nil {
			role, err = auth.Role{}, fail
		}
	}()
	if role, err = readRole(answers.QueryRow(), user); err != nil || !role.Exists {
		return role, err
	}
	if err := answers.QueryRow().Scan(&role.OID); err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return auth.Role{}, err
	}
	return role, nil
}

func readRole(row pgx.Row, user string) (auth.Role, error) {
	var name, verifier pgtype.Text
	var canLogin pgtype.Bool
	var until pgtype.Timestamptz
	err := row.Scan(&name, &verifier, &canLogin, &until)
	if errors.Is(err, pgx.ErrNoRows) {
		return auth.Role{Name: user}, nil
	}
	if err != nil {
		return auth.Role{}, err
	}
	role := auth.Role{Name: user, Exists: true, CanLogin: canLogin.Bool}
	// A verifier of an unknown kind rejects every password, as in PostgreSQL.
	role.Verifier, _ = auth.ParseVerifier(verifier.String)
	switch {
	case !until.Valid || until.InfinityModifier == pgtype.Infinity:
	case until.InfinityModifier == pgtype.NegativeInfinity:
		role.ValidUntil = time.Unix(0, 0)
	default:
		role.ValidUntil = until.Time
	}
	return role, nil
}
