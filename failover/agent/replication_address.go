package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// addressOf returns the address at which the replication role connects to b.
func (a *Agent) addressOf(b *cluster.Backend) string {
	if a.deps.ReplicationAddress == nil {
		return b.Address
	}
	return cmp.Or(a.deps.ReplicationAddress(b.Name), b.Address)
}

// checkSameServer returns an error unless the replication address of b leads to the server that the members
// probe at its address. A rewind or a rebuild from any other server would replace this server's data with the
// wrong data. The error is not final, because the last probe may predate a restart of b.
func (a *Agent) checkSameServer(ctx context.Context, b *cluster.Backend) error {
	if a.addressOf(b) == b.Address {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*connectTimeout)
	defer cancel()
	probed, ok := a.deps.Observations()[b.Name]
	if !ok || !probed.Ready {
		// This host may have lost only its link to the network of the clients. Without the reports, ok is false.
		reports, _ := a.deps.Reports(ctx)
		if probed, ok = cluster.Reports(reports).LastReady(b); !ok {
			return fmt.Errorf("cannot verify the replication_address of %s, because no member reaches the server at %s", b.Name, b.Address)
		}
	}
	conn, err := a.connectTo(ctx, b, false)
	if err != nil {
		return err
	}
	defer query.Close(conn)
	found, err := Identify(ctx, conn.PgConn)
	if err != nil {
		return fmt.Errorf("verify the replication_address of %s: %w", b.Name, err)
	}
	return a.compareServers(b, found, probed)
}

// compareServers returns an error unless the server found at the replication address of b is the one probed
// at its address. All servers of a cluster have the same system identifier, so the start time must match too.
func (a *Agent) compareServers(b *cluster.Backend, found, probed cluster.Observation) error {
	if found.SystemID != probed.SystemID || !found.PostmasterAt.Equal(probed.PostmasterAt) {
		return fmt.Errorf("the replication_address of %s (%s) leads to a different server than its address (%s)", b.Name, a.addressOf(b), b.Address)
	}
	return nil
}

// Identify returns an observation with the system identifier and the start time of the server behind conn.
func Identify(ctx context.Context, conn *pgconn.PgConn) (cluster.Observation, error) {
	row, err := query.Row(ctx, query.Session{PgConn: conn}, `SELECT system_identifier, (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint
		FROM pg_control_system()`)
	if err != nil {
		return cluster.Observation{}, err
	}
	r := query.Reader{Row: row}
	id, err := strconv.ParseInt(r.Text(), 10, 64) // PostgreSQL shows the unsigned identifier as a bigint
	started := time.UnixMicro(int64(r.Number()))
	if err := errors.Join(err, r.Err); err != nil {
		return cluster.Observation{}, err
	}
	return cluster.Observation{Ready: true, SystemID: uint64(id), PostmasterAt: started}, nil
}
