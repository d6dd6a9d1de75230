// Package stream makes a standby stream again soon after a broken link to the primary has returned. Without it, the WAL
// receiver and the WAL sender wait for TCP's next retransmission, which can take as long as the break did, and the old sender
// keeps the slot until wal_sender_timeout.
//
// A break counts if both the health checks of the primary and the WAL receiver have had no response for longer than a
// tolerated silence. When the same run of that primary responds again, the Keeper ends the old sender and then the receiver.
//
// A firewall that forgets the open connections interrupts the health checks only briefly. That counts as a break if a
// receiver from before their reconnection lacks WAL, and gets no message for longer than a tolerated silence.
package stream

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

const (
	checkInterval = 250 * time.Millisecond
	// stepTimeout limits the work on each of the two servers.
	stepTimeout = 3 * time.Second
	// slowConnect is the age from which a WAL receiver that is still connecting has long gaps between its attempts.
	slowConnect = 3 * time.Second
	// forgottenFor is how long after the health checks have reconnected the receiver's connection may be a forgotten one. Its own
	// keepalives end it earlier.
	forgottenFor = time.Minute
)

// Deps holds what a Keeper needs. The fields without a comment are those of agent.Deps or local.Server.
type Deps struct {
	Conn    query.Conn
	DataDir func() string
	Log     *slog.Logger

	State        func() *cluster.State
	Observations func() map[string]cluster.Observation
	// IdleStandby reports whether the server is a standby, and neither a step nor an operation is in progress.
	IdleStandby func() bool
	// ConnectTo opens a connection to another server as the replication role.
	ConnectTo func(context.Context, *cluster.Backend) (query.Session, error)
}

// Keeper watches the link between the local standby and the primary. Only Run uses its fields.
type Keeper struct {
	deps    Deps
	started time.Time // start of the primary that responded last; zero if none has
	broken  time.Time // when the current break began to count; zero if there is none
	lacking time.Time // since when the receiver has been silent and lacked WAL after a reconnection
	message string    // the time of its last message before that silence; empty if there is no such silence
}

// New returns a Keeper.
func New(deps Deps) *Keeper { return &Keeper{deps: deps} }

// Run checks the link periodically until ctx ends. It sends no query while the link works.
func (k *Keeper) Run(ctx context.Context) {
	for sleep.For(ctx, checkInterval) {
		k.check(ctx)
	}
}

func (k *Keeper) check(ctx context.Context) {
	s := k.deps.State()
	o, long := k.deps.Observations()[s.Primary], s.Timers().Tolerating(timing.StandbyStalled)
	switch primary := s.UpPrimary(); {
	case primary == nil || !k.deps.IdleStandby():
	case o.Ready:
		if k.forgotten(ctx, &o, long) {
			k.broken = o.Reconnected
		}
		if !k.broken.IsZero() && (k.started.IsZero() || k.started.Equal(o.PostmasterAt)) {
			k.deps.Log.Info("the primary responds again; replacing the interrupted replication connection", "from", primary.Name)
			if err := errors.Join(k.endSender(ctx, primary), k.endReceiver(ctx)); err != nil && ctx.Err() == nil {
				k.deps.Log.Warn("replication may resume only after wal_sender_timeout", "err", err)
			}
		}
		k.started, k.broken = o.PostmasterAt, time.Time{}
	case k.broken.IsZero() && !o.FailingSince.IsZero() && o.At.Sub(o.FailingSince) > long && k.silentFor(ctx, long):
		k.broken = time.Now()
	}
}

// forgotten reports whether a receiver from before the health checks reconnected has lacked WAL, and had no message, for d.
// Its last message can be later than that reconnection, because a firewall may drop only the acknowledgments.
func (k *Keeper) forgotten(ctx context.Context, o *cluster.Observation, d time.Duration) bool {
	var message string
	if passed := time.Since(o.Reconnected); passed < forgottenFor {
		ctx, cancel := context.WithTimeout(ctx, stepTimeout)
		defer cancel()
		// After an error, the receiver's own timeouts still apply.
		rows, _ := query.Rows(ctx, k.deps.Conn, `SELECT last_msg_receipt_time FROM pg_stat_wal_receiver JOIN pg_stat_activity USING (pid)
			WHERE backend_start < `+ago(passed)+` AND latest_end_lsn < `+sqlquote.Literal(o.LSN.String()))
		if len(rows) > 0 {
			message = rows[0][0]
		}
	}
	if message != k.message {
		k.message, k.lacking = message, time.Now()
	}
	return message != "" && time.Since(k.lacking) > d
}

// ago returns the SQL expression for the time d before now, on the server's clock.
func ago(d time.Duration) string { return fmt.Sprintf("now() - interval '%d ms'", d.Milliseconds()) }

// silentFor reports whether the standby is known to have received no message from the primary for d.
func (k *Keeper) silentFor(ctx context.Context, d time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	rows, err := query.Rows(ctx, k.deps.Conn, "SELECT pid FROM pg_stat_wal_receiver WHERE last_msg_receipt_time > "+ago(d))
	return err == nil && len(rows) == 0
}

// endSender ends this standby's WAL sender from before the break, and waits until the slot is free. It repeats the signal,
// because a sender with a full socket blocks while it reports the first one.
func (k *Keeper) endSender(ctx context.Context, primary *cluster.Backend) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	slot, err := query.Row(ctx, k.deps.Conn, "SHOW primary_slot_name")
	if err != nil {
		return fmt.Errorf("read primary_slot_name: %w", err)
	}
	conn, err := k.deps.ConnectTo(ctx, primary)
	if err == nil {
		defer query.Close(conn)
		err = sleep.Until(ctx, func() (bool, error) {
			rows, err := query.Rows(ctx, conn, `SELECT pg_terminate_backend(pid) FROM pg_stat_activity JOIN pg_replication_slots ON active_pid = pid
				WHERE slot_name = `+sqlquote.Literal(slot[0])+` AND client_addr = inet_client_addr() AND backend_start < `+ago(time.Since(k.broken)))
			return len(rows) == 0, err
		})
	}
	if err != nil {
		return fmt.Errorf("end the old WAL sender: %w", err)
	}
	return nil
}

// endReceiver ends a WAL receiver from before the break, or one that has long been connecting. PostgreSQL starts another
// within wal_retrieve_retry_interval.
func (k *Keeper) endReceiver(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	rows, err := query.Rows(ctx, k.deps.Conn, `SELECT pid FROM pg_stat_activity WHERE backend_type = 'walreceiver' AND (backend_start < `+
		ago(time.Since(k.broken))+` OR backend_start < `+ago(slowConnect)+` AND NOT EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming'))`)
	if len(rows) == 0 {
		return err
	}
	r := query.Reader{Row: rows[0]}
	pid := int(r.Number())
	// The ID may mean another process here if the server runs in a container.
	if own, err := pgproc.In(k.deps.DataDir()); err != nil || !slices.Contains(own, pid) {
		return err
	}
	return datadir.Signal(pid, syscall.SIGTERM)
}
