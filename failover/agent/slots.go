package agent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
)

// maxObservationAge is the age up to which a probe of another server is used for decisions about replication
// slots.
const maxObservationAge = 10 * time.Second

// slotQuery reads the permanent physical replication slots.
const slotQuery = `SELECT slot_name, restart_lsn,
	greatest(0, pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END, restart_lsn))::bigint,
	active, wal_status = 'lost', coalesce(xmin, catalog_xmin) IS NOT NULL, xmin IS NOT NULL
	FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT temporary`

func readSlots(rows [][]string) []plan.Slot {
	all := make([]plan.Slot, 0, len(rows))
	for _, row := range rows {
		r := query.Reader{Row: row}
		all = append(all, plan.Slot{
			Name: r.Text(), Restart: r.LSN(), RetainedBytes: r.Number(), Active: r.Text() == "t", Lost: r.Text() == "t", HasXmin: r.Text() == "t",
			HoldsRows: r.Text() == "t",
		})
	}
	return all
}

// slotKeeper maintains the replication slots of the local server, and this server's slot on its source. Only
// the housekeeping goroutine uses its fields.
type slotKeeper struct {
	a *Agent

	unused map[string]slotUse // inactive slots of a primary, by slot name
	// externalInUse lists the replication slots of receivers outside the cluster that were active on the
	// previous primary when it was last observed. A slot is removed from the list when it becomes active on
	// this server.
	externalInUse []string
	// slotlessReceivers lists the receivers outside the cluster that streamed from the previous primary
	// without a replication slot. lastStandbyAt is when this server was last seen running as a standby.
	slotlessReceivers []string
	lastStandbyAt     time.Time

	lastFree   uint64 // free bytes on the disk of pg_wal at the previous update
	lastFreeAt time.Time
	space      atomic.Pointer[slotSpace]

	vacuumHeld atomic.Pointer[[]cluster.VacuumHold]
	xminWait   time.Duration // takes the place of the constant; only tests set it
}

// update applies the changes that plan.NextSlots returns to the local server. It uses the persistent
// connection, and opens a separate one only to create or drop a slot, because that waits for the disk.
func (k *slotKeeper) update(ctx context.Context, last inspection) error {
	results, err := k.a.server.Conn.Run(ctx, slotQuery+`; SELECT checkpoint_lsn, redo_lsn, current_setting('max_replication_slots'),
		pg_size_bytes(current_setting('wal_segment_size')), pg_size_bytes(current_setting('max_wal_size')),
		least(pg_last_wal_replay_lsn(), redo_lsn) FROM pg_control_checkpoint()`)
	if err != nil {
		return fmt.Errorf("read the replication slots: %w", err)
	}
	slots := readSlots(query.Text(results[0]))
	k.trackUnused(slots, last.State == cluster.ServerPrimary)
	v := plan.SlotView{
		Backend: k.a.deps.Backend, State: k.a.deps.State(), Standby: last.State == cluster.ServerStandby,
		Timeline: last.Timeline, Slots: slots, MaxRetained: k.a.deps.Bounds().SlotKeep, Replayed: map[string]cluster.LSN{},
	}
	if v.Mirrored, err = k.a.files.mirroredSlots(); err != nil {
		return err
	}
	r := query.Reader{Row: query.Text(results[1])[0]}
	v.Checkpoint, v.Redo, v.MaxSlots = r.LSN(), r.LSN(), int(r.Number())
	segment, maxWAL := r.Number(), r.Number()
	if v.Standby {
		v.KeepFrom, v.Unarchived, k.lastStandbyAt = r.LSN(), k.a.archive.KeepFrom(), time.Now()
		for _, o := range k.a.deps.Observations() {
			if o.Role == cluster.RoleStandby && o.Timeline == v.Timeline && time.Since(o.At) < maxObservationAge {
				v.Replayed[o.Backend] = o.ReplayLSN
			}
			if o.Backend == v.State.Primary && o.Backend != v.Backend && o.Ready && o.Role == cluster.RolePrimary && o.Timeline == v.State.Timeline && time.Since(o.At) < maxObservationAge {
				v.PrimarySlots = k.externalSlots(o.KeepsLog)
				v.ActiveOnPrimary, k.slotlessReceivers = k.externalInUse, slices.Clone(o.Unslotted)
			}
		}
	}
	// Record which slots are copies of the primary's slots before creating them. The agent would never drop a
	// copy that is missing from that record.
	if next := v.NextMirrored(); !maps.Equal(next, v.Mirrored) {
		if err := k.a.files.setMirroredSlots(next); err != nil {
			return err
		}
		v.Mirrored = next
	}
	k.readSpace(ctx, &v, segment, maxWAL)
	k.freeVacuum(ctx, &v)
	var failed error
	var givenUp []string
	for _, c := range plan.NextSlots(v) {
		slot := c.Create + c.Drop + c.Advance
		if u, ok := k.unused[slot]; ok {
			k.unused[slot] = slotUse{since: u.since, starting: u.starting}
		}
		if err := k.change(ctx, c); err != nil && failed == nil {
			failed = fmt.Errorf("update replication slot %s: %w", slot, err)
		} else if err == nil && c.ForSpace && c.Create == "" {
			givenUp = append(givenUp, slot)
		}
	}
	k.noteGivenUp(&v, givenUp)
	return errors.Join(failed, k.limitCopies(ctx, &v))
}

// externalSlots returns the restart_lsn of each slot in all that does not belong to pgproxy, by slot name. It
// also records the active ones in a.externalSlotsInUse.
func (k *slotKeeper) externalSlots(all []cluster.Slot) map[string]cluster.LSN {
	found := make(map[string]cluster.LSN)
	k.externalInUse = nil
	for _, s := range all {
		if !plan.IsExternalSlot(s.Name) {
			continue
		}
		if found[s.Name] = s.Restart; s.Active {
			k.externalInUse = append(k.externalInUse, s.Name)
		}
	}
	return found
}

// slotlessReportTime is how long after a promotion the agent reports that a WAL receiver without a
// replication slot has not reconnected. The report has to expire, because nothing would show that the
// operator has removed that receiver for good.
const slotlessReportTime = 15 * time.Minute

// lostReceivers returns the WAL receivers outside the cluster that streamed from the previous primary and now
// stream from no server of the cluster.
func (k *slotKeeper) lostReceivers() []string {
	elsewhere := make(map[string]bool)
	for _, o := range k.a.deps.Observations() {
		if time.Since(o.At) >= maxObservationAge {
			continue
		}
		for _, s := range o.KeepsLog {
			elsewhere[s.Name] = elsewhere[s.Name] || s.Active
		}
		// Stop tracking the receivers that have reconnected to this server, so that a later disconnect is not
		// blamed on the change of primary.
		if o.Backend == k.a.deps.Backend {
			k.slotlessReceivers = slices.DeleteFunc(k.slotlessReceivers, func(name string) bool { return slices.Contains(o.Unslotted, name) })
		}
		for _, name := range o.Unslotted {
			elsewhere[name] = true
		}
	}
	var lost []string
	for _, name := range k.externalInUse {
		if u, ok := k.unused[name]; ok && time.Since(u.since) >= plan.SlotGracePeriod && !elsewhere[name] {
			lost = append(lost, "slot "+name)
		}
	}
	for _, name := range k.slotlessReceivers {
		// A standby that has joined just before the failover was an outside receiver at the last update.
		application, _, _ := strings.Cut(name, " at ")
		if slices.ContainsFunc(k.a.deps.State().Backends, func(b cluster.Backend) bool {
			return application == b.Name || cluster.IsUniqueName(application, b.Name)
		}) {
			continue
		}
		if since := time.Since(k.lastStandbyAt); since >= plan.SlotGracePeriod && since < slotlessReportTime && !elsewhere[name] {
			lost = append(lost, name)
		}
	}
	return lost
}

// slotUse records since when a slot has been inactive, and when its standby was last seen starting up and
// replaying local WAL.
type slotUse struct {
	since, starting time.Time
	restart         cluster.LSN // position at the last update; 0 if this agent has since changed the slot
	replayed        cluster.LSN // replay position of the standby at the last update, or 0
}

// startingGracePeriod is how long a standby that was starting up may refuse TCP connections before it counts
// as stopped.
const startingGracePeriod = 10 * time.Second

// trackUnused sets how long each slot of a primary has been unused. A slot does not count as unused while its
// standby is starting up: after a rebuild, the standby may replay local WAL for hours, and then needs the WAL
// that the slot retains. That exemption ends if the standby stops before it finishes starting. A slot is also in
// use while its backend's agent advances it for a base backup.
func (k *slotKeeper) trackUnused(slots []plan.Slot, primary bool) {
	seen := make(map[string]cluster.Observation)
	for _, o := range k.a.deps.Observations() {
		seen[plan.SlotName(o.Backend)] = o
	}
	unused := make(map[string]slotUse, len(slots))
	for i := range slots {
		s := &slots[i]
		if !primary {
			continue
		}
		if s.Active {
			k.externalInUse = slices.DeleteFunc(k.externalInUse, func(name string) bool { return name == s.Name })
			continue
		}
		now, u, o := time.Now(), k.unused[s.Name], seen[s.Name]
		switch {
		case o.Alive && !o.Ready && local.StateOf(o.Err) == cluster.ServerStarting:
			u.starting = now
		case o.Ready && u.replayed != 0 && u.replayed < o.ReplayLSN && o.ReplayLSN < o.LSN:
			u = slotUse{since: now} // The standby connects when it has replayed the WAL that it has received.
		case u.since.IsZero(), o.Ready && !u.starting.IsZero(), u.restart != 0 && s.Restart > u.restart:
			u = slotUse{since: now}
		}
		if u.since.IsZero() {
			u.since = now
		}
		gap := plan.SlotGracePeriod
		if o.Refused {
			gap = startingGracePeriod
		}
		if now.Sub(u.starting) >= gap {
			s.Unused = now.Sub(u.since)
		}
		u.restart, u.replayed = s.Restart, o.ReplayLSN
		unused[s.Name] = u
	}
	k.unused = unused
}

func (k *slotKeeper) change(ctx context.Context, c plan.SlotChange) error {
	if c.Advance != "" {
		_, err := k.a.server.Conn.Run(ctx, slotSQL(c))
		return err
	}
	conn, err := k.a.server.Connect(ctx)
	if err != nil {
		return err
	}
	defer query.Close(conn)
	if c.ForSpace && c.Drop != "" {
		return evict(ctx, conn, c.Drop)
	}
	_, err = query.Row(ctx, conn, slotSQL(c))
	return err
}

func slotSQL(c plan.SlotChange) string {
	switch {
	case c.Create != "":
		// The argument true reserves WAL immediately rather than at the first use of the slot.
		return "SELECT slot_name FROM pg_create_physical_replication_slot(" + sqlquote.Literal(c.Create) + ", true)"
	case c.Drop != "":
		return "SELECT pg_drop_replication_slot(" + sqlquote.Literal(c.Drop) + ")"
	}
	return fmt.Sprintf("SELECT end_lsn FROM pg_replication_slot_advance(%s, '%s')", sqlquote.Literal(c.Advance), c.To)
}

// reserve creates this server's replication slot on source, so that source retains WAL for it from now
// on. The agent of source would also create the slot within seconds. But a standby that finds no slot retries
// only after wal_retrieve_retry_interval (5 s), and is useless for a failover until then.
func (k *slotKeeper) reserve(ctx context.Context, source *cluster.Backend) error {
	ctx, cancel := context.WithTimeout(ctx, k.a.cfg.Timeout)
	defer cancel()
	return k.create(ctx, source)
}

// create creates this server's replication slot on source, unless the slot exists or none is needed. It
// connects in the same way as a WAL receiver, so a failed login means that the standby could not stream
// either. It also adopts the application_name under which source lists this server in
// synchronous_standby_names.
func (k *slotKeeper) create(ctx context.Context, source *cluster.Backend) error {
	conn, err := k.a.connectTo(ctx, source, true)
	if err != nil {
		return err
	}
	defer query.Close(conn)
	row, err := query.Row(ctx, conn, "SHOW synchronous_standby_names")
	if err == nil {
		err = k.a.matchSyncList(row[0])
	}
	if err != nil {
		return fmt.Errorf("read synchronous_standby_names of the source server: %w", err)
	}
	slot := k.a.slotOn(source)
	if slot == "" {
		return nil
	}
	if there, err := hasSlot(ctx, conn, slot); there || err != nil {
		return err
	}
	_, err = query.Rows(ctx, conn, "CREATE_REPLICATION_SLOT "+slot+" PHYSICAL RESERVE_WAL")
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code == pgerrcode.DuplicateObject {
		return nil
	}
	if err != nil {
		return fmt.Errorf("create replication slot %s: %w", slot, err)
	}
	return nil
}

// hasSlot reports whether a slot exists, using a replication connection, which cannot run SQL. It always
// returns false before PostgreSQL 15, which lacks READ_REPLICATION_SLOT. The caller then tries to create the
// slot, which leaves an error in the server log if the slot exists.
func hasSlot(ctx context.Context, conn query.Session, slot string) (bool, error) {
	var major int
	if _, err := fmt.Sscanf(conn.ParameterStatus("server_version"), "%d", &major); err != nil || major < 15 {
		return false, nil
	}
	row, err := query.Row(ctx, conn, "READ_REPLICATION_SLOT "+slot)
	if err != nil {
		return false, fmt.Errorf("look up replication slot %s: %w", slot, err)
	}
	return row[0] != "", nil
}
