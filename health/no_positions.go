package health

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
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
		return queryServerInfo(ctx, c, prepareWithoutWALSQL+p.executeSQL(last), last)
	}
	f, err := queryServerInfo(ctx, c, prepareInfoSQL+p.executeSQL(last), last)
	why := pgprobe.Unavailable(err)
	if why == "" || !p.walOptional() {
		return f, err
	}
	if f, err = queryServerInfo(ctx, c, prepareWithoutWALSQL+p.executeSQL(last), last); err == nil {
		f.noPositions, f.refusedAt = cleantext.Message(why), time.Now()
	}
	return f, err
}

// TryProbe logs in to a backend and probes it once, as a Monitor does. If walOptional is true and the probe works
// only without the WAL functions, noPositions is the server's message about those. ctx must have a deadline.
func TryProbe(ctx context.Context, conn ConnConfig, backend string, walOptional bool) (noPositions string, err error) {
	f, err := probeOnce(ctx, conn, backend, walOptional)
	if err != nil {
		return "", err
	}
	return f.noPositions, nil
}

func probeOnce(ctx context.Context, conn ConnConfig, backend string, walOptional bool) (*serverInfo, error) {
	p := prober{walOptional: func() bool { return walOptional }}
	pg, raw, err := p.connector.connect(ctx, conn.withServerIsolation, backend, loginTimeout)
	if err != nil {
		return nil, err
	}
	c := pgprobe.Keep(pg, raw, nil)
	defer c.Close()
	return p.firstQuery(ctx, c, nil)
}

// skip sets whether the sampler leaves out a backend, because its samples would fail.
func (s *Sampler) skip(backend string, skipped bool) {
	for _, a := range *s.readers.Load() {
		if a.name == backend && a.skipped.Swap(skipped) != skipped {
			s.invalidate(backend)
		}
	}
}
