package health

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cleantext"
	"github.com/pgproxy/pgproxy/internal/pgprobe"
)

// A product with its own replication may refuse some WAL functions. The probe then uses none of them, because
// the positions and timelines from the others need not mean what they do with streaming replication.

// prepareWithoutWALSQL replaces the statements of prepareInfoSQL by ones that call no WAL function.
var prepareWithoutWALSQL = "DEALLOCATE ALL; " + prepareFactsSQL(func(string) string { return "NULL" }) +
	", pg_is_in_recovery(); PREPARE replicas AS SELECT 1 WHERE false; "

// AllowMissingPositions lets a server that refuses the WAL functions count as ready while allowed returns true.
// allowed must not block, and must return false if pgproxy may promote a server. AllowMissingPositions must be
// called before Run.
func (m *Monitor) AllowMissingPositions(allowed func() bool) { m.walOptional = allowed }

// retryWALEvery is how often refused WAL functions are tried again. Each attempt puts a long statement into the
// server log.
const retryWALEvery = 5 * time.Minute

// firstQuery prepares and runs the probe statements on a new connection.
func (p *prober) firstQuery(ctx context.Context, c *pgprobe.Conn, last *serverInfo) (*serverInfo, error) {
	if last != nil && time.Since(last.refusedAt) < retryWALEvery && p.walOptional() {
		return queryServerInfo(ctx, c, prepareWithoutWALSQL+executeInfoSQL, last)
	}
	f, err := queryServerInfo(ctx, c, prepareInfoSQL+executeInfoSQL, last)
	why := pgprobe.Unavailable(err)
	if why == "" || !p.walOptional() {
		return f, err
	}
	if f, err = queryServerInfo(ctx, c, prepareWithoutWALSQL+executeInfoSQL, last); err == nil {
		f.noPositions, f.refusedAt = cleantext.Message(why), time.Now()
	}
	return f, err
}

// TryProbe runs the probe statements once on a new connection. If they work only without the WAL functions,
// noPositions is the server's message about those.
func TryProbe(ctx context.Context, conn *pgconn.PgConn) (noPositions string, err error) {
	err = conn.Exec(ctx, prepareInfoSQL+executeInfoSQL).Close()
	if noPositions = pgprobe.Unavailable(err); noPositions != "" {
		err = conn.Exec(ctx, prepareWithoutWALSQL+executeInfoSQL).Close()
	}
	return cleantext.Message(noPositions), err
}

// skip sets whether the sampler leaves out a backend, because its samples would fail.
func (s *Sampler) skip(backend string, skipped bool) {
	for _, a := range *s.readers.Load() {
		if a.name == backend && a.skipped.Swap(skipped) != skipped {
			s.invalidate(backend)
		}
	}
}
