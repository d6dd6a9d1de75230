package backend

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// An OID is valid only in the WAL history that issued it. On a server, a session's OIDs still mean its role and its
// database if one of these conditions holds:
//
//  1. The server's history includes the point at which the OIDs were last confirmed (descends). Other names are then
//     the result of a rename.
//  2. The OIDs have the names that they had at that point or at the client's login, as after pg_upgrade.

// ErrAccountReplaced means that the primary cannot be shown to have the role and the database of a session. The
// session must end.
var ErrAccountReplaced = &pgwire.Error{
	Code: pgerrcode.AdminShutdown, Message: "pgproxy: terminating connection: its role or database is not the same on the new primary",
}

// positionSQL is an SQL expression for a WAL position that includes everything that the query sees.
const positionSQL = `(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_insert_lsn() END - '0/0')::int8`

// locateSQL selects the start time, the system identifier, the timeline and the WAL position of a server, and whether
// it is a standby.
const locateSQL = startedSQL + `, system_identifier, CASE WHEN pg_is_in_recovery() THEN greatest((SELECT received_tli FROM pg_stat_wal_receiver),` +
	` (pg_control_checkpoint()).timeline_id, (pg_control_recovery()).min_recovery_end_timeline)` +
	` ELSE ('x' || left(pg_walfile_name(pg_current_wal_insert_lsn()), 8))::bit(32)::int END, ` + positionSQL + `, pg_is_in_recovery() FROM pg_control_system()`

// locate returns a sighting without names for the server's current position. If the server has no WAL functions, the
// timeline is 0 and its start time stands in for the system identifier, so that the sighting is valid only there.
func (conn *MonitorConn) locate(ctx context.Context) (at auth.Sighting, err error) {
	var id int64 // PostgreSQL shows the unsigned value as a bigint
	var standby bool
	err = conn.QueryRow(ctx, locateSQL, pgx.QueryExecModeExec).Scan(&at.Started, &id, &at.Timeline, &at.LSN, &standby)
	if refused, ok := errors.AsType[*pgconn.PgError](err); ok && !pgerrcode.IsOperatorIntervention(refused.Code) {
		err = conn.QueryRow(ctx, startedSQL+", pg_is_in_recovery()").Scan(&at.Started, &standby)
		id = int64(at.Started)
	}
	if err != nil {
		return auth.Sighting{}, fmt.Errorf("query system identifier and timeline: %w", err)
	}
	if at.SystemID = uint64(id); !standby {
		at.Primary = conn.address
	}
	return at, nil
}

// descends reports whether the WAL history of the server at now includes the point then.
func descends(now, then *auth.Sighting, state *cluster.State) bool {
	switch {
	case now.SystemID != then.SystemID || now.LSN < then.LSN:
		return false
	case now.Timeline == then.Timeline:
		// A second primary on one timeline is a restored copy, or was promoted independently. A restart looks the
		// same as a snapshot that was restored in place and has since written more WAL.
		return now.Primary == "" || now.Primary == then.Primary && now.Started == then.Started
	}
	return now.Timeline == state.Timeline &&
		slices.ContainsFunc(state.History, func(f cluster.Fork) bool { return f.Timeline == then.Timeline && uint64(f.End) >= then.LSN })
}

// tracedAccount is what one server knows about the role and the database of a client.
type tracedAccount struct {
	same  bool             // the OIDs are valid on the server
	names auth.AccountName // a name is "" if no object has the OID
}

const namesSQL = `SELECT coalesce((SELECT rolname::text FROM pg_roles WHERE oid = q.r), ''), coalesce((SELECT datname::text FROM pg_database WHERE oid = q.d), '')` +
	` FROM unnest($1::oid[], $2::oid[]) WITH ORDINALITY AS q (r, d, n) ORDER BY q.n`

// trace looks up the OIDs of the clients, and records a new sighting of those that the primary confirms. Only the
// primary can show that an object is missing or is another one, so a standby causes an error in those cases.
func (conn *MonitorConn) trace(ctx context.Context, clients []*Identity) ([]tracedAccount, error) {
	roles, databases, before := make([]uint32, len(clients)), make([]uint32, len(clients)), make([]auth.Sighting, len(clients))
	for i, who := range clients {
		// Read the sighting before the query, so that it cannot be newer than the result.
		roles[i], databases[i], before[i] = who.Account.Role, who.Account.Database, who.Provenance.Last()
	}
	rows, _ := conn.Query(ctx, namesSQL, roles, databases) // CollectRows returns the error
	names, err := pgx.CollectRows(rows, pgx.RowToStructByPos[auth.AccountName])
	if err != nil {
		return nil, fmt.Errorf("look up the names of roles and databases: %w", err)
	}
	if len(names) != len(clients) {
		return nil, fmt.Errorf("server returned %d rows for %d accounts", len(names), len(clients))
	}
	now, err := conn.locate(ctx)
	if err != nil {
		return nil, err
	}
	state := conn.connector.deps.State()
	if now.Timeline != 0 && (state.SystemID != 0 && now.SystemID != state.SystemID || now.Timeline < state.Timeline) {
		return nil, fmt.Errorf("the server at %s is not on the cluster's timeline, and possibly %w", conn.address, ErrOtherAccount)
	}
	traced := make([]tracedAccount, len(clients))
	for i, who := range clients {
		now.Names = names[i]
		exists := now.Names.User != "" && now.Names.Database != ""
		same := descends(&now, &before[i], state) ||
			exists && (now.Names == before[i].Names || now.Names == auth.AccountName{User: who.User, Database: who.Database})
		switch primary := conn.term != nil && now.Primary != ""; {
		case primary && same:
			who.Provenance.Note(now)
		case !primary && !(same && exists):
			return nil, fmt.Errorf("the standby at %s does not have the role or database yet, or %w", conn.address, ErrOtherAccount)
		}
		traced[i] = tracedAccount{same: same, names: now.Names}
	}
	return traced, nil
}

// currentNames returns the current names of a client's role and database, or ErrAccountReplaced. A name is "" if the
// object has been dropped.
func (m *monitor) currentNames(ctx context.Context, who *Identity) (auth.AccountName, error) {
	var traced []tracedAccount
	err := m.onAny(ctx, func(ctx context.Context, conn *MonitorConn) (err error) {
		traced, err = conn.trace(ctx, []*Identity{who})
		return err
	})
	switch {
	case err != nil:
		return auth.AccountName{}, err
	case !traced[0].same:
		return auth.AccountName{}, ErrAccountReplaced
	}
	return traced[0].names, nil
}

// Replaced returns the indexes of the clients to which ErrAccountReplaced applies on the given primary. The
// accounts of all clients must be known.
func (c *Connector) Replaced(ctx context.Context, primary cluster.Backend, clients []*Identity) (indexes []int, err error) {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	err = c.monitor.runOn(ctx, primary, c.rules.Load().monitor.Database, func(ctx context.Context, conn *MonitorConn) error {
		traced, err := conn.trace(ctx, clients)
		for i := range traced {
			if !traced[i].same {
				indexes = append(indexes, i)
			}
		}
		return err
	})
	return indexes, err
}
