package scenario

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// Reader runs a query at the same rate as the main Writer and records the errors. It reconnects only if its
// connection is closed.
type Reader struct {
	errs  []error // the first maxErrors errors
	count int
	reads int
}

// maxErrors is the number of errors that a Reader stores.
const maxErrors = 5

// read starts a reader that runs until the run's writers are stopped.
func (r *Run) read(ctx context.Context) {
	reader := &Reader{}
	r.readers = append(r.readers, reader)
	r.wait.Go(func() { reader.run(ctx, r.Cluster, r.Writer.Name()) })
}

func (d *Reader) fail(what string, err error) {
	if d.count++; len(d.errs) < maxErrors {
		d.errs = append(d.errs, fmt.Errorf("%s at %s: %w", what, time.Now().Format(stamp), err))
	}
}

func (d *Reader) run(ctx context.Context, c *rig.Cluster, writer string) {
	tick := time.NewTicker(pace)
	defer tick.Stop()
	var conn *pgx.Conn
	defer func() { ledger.HangUp(conn) }()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if conn == nil || conn.IsClosed() {
			var err error
			if conn, err = pgx.ConnectConfig(ctx, c.ClientConfig(c.VIP, rig.ProxyPort, waitTimeout)); err != nil {
				if ctx.Err() == nil {
					d.fail("connect", err)
				}
				conn = nil
				continue
			}
		}
		asking, cancel := context.WithTimeout(context.Background(), waitTimeout)
		var n int
		err := conn.QueryRow(asking, "SELECT count(*) FROM rows WHERE writer = $1", writer).Scan(&n)
		cancel()
		d.reads++
		if err != nil {
			d.fail("read", err)
		}
	}
}

// judge returns an error if any read or connection attempt failed.
func (d *Reader) judge() error {
	if d.count == 0 {
		return nil
	}
	return fmt.Errorf("%d of %d reads failed: %w", d.count, d.reads, errors.Join(d.errs...))
}
