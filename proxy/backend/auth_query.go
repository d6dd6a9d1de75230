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

// Role runs the auth query for a role on the primary, or without one on a standby.
func (c *Connector) Role(ctx context.Context, user string) (role auth.Role, err error) {
	err = c.monitor.onAny(ctx, func(ctx context.Context, conn *MonitorConn) error {
		role, err = queryRole(ctx, conn.Conn, conn.rules.authQuery, user)
		return err
	})
	if err != nil {
		return auth.Role{}, fmt.Errorf("look up role: %w", err)
	}
	return role, nil
}

// oidSQL asks for the role's OID, which the auth query does not tell.
const oidSQL = "SELECT oid FROM pg_catalog.pg_roles WHERE rolname = $1::text::name"

// queryRole reads the one row that the query gives for a role, or none. Both queries are sent
// together and are one transaction, whose snapshot they share: the OID is that of the role
// whose verifier it is.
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
	// A verifier of an unknown kind lets nobody in, as in PostgreSQL.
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
