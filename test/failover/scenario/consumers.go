package scenario

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// These are the slots of Consumers.
const (
	SubscriptionSlot = "subscription"
	StreamSlot       = "stream" // read by pg_recvlogical
)

// Consumers are a subscription and a pg_recvlogical, on a host outside the cluster. Both read the writers' table through
// the virtual IP. Neither sets the failover flag of its slot.
type Consumers struct {
	cluster  *rig.Cluster
	host     *rig.Host
	conninfo string

	copied     []string // the primary's rows just after StreamSlot was created
	stopStream func()   // ends pg_recvlogical
	streamExit string   // why pg_recvlogical last exited by itself; valid after stopStream
}

// StartConsumers follows "Set up a consumer" in docs/external-replication.md. The cluster must be healthy and have wal_level
// logical. The caller must call Stop, even after an error.
func StartConsumers(ctx context.Context, cluster *rig.Cluster) (c *Consumers, err error) {
	password := rand.Text()
	c = &Consumers{cluster: cluster, stopStream: func() {}, conninfo: fmt.Sprintf(
		"host=%s port=%d dbname=%s user=cdc password=%s connect_timeout=2 tcp_user_timeout=10000", strings.Join(cluster.VIPs(), ","), rig.ProxyPort, pgserver.AppDatabase, password)}
	r := &Run{Cluster: cluster}
	primary, err := r.currentPrimary(ctx)
	if err != nil {
		return c, err
	}
	if c.host, err = cluster.AddOutsider("subscriber"); err != nil {
		return c, err
	}
	if err := errors.Join(r.prepareTable(ctx), c.host.InitServer(ctx), c.admit(ctx, primary)); err != nil {
		return c, err
	}
	err = errors.Join(
		execEach(ctx, primary, "CREATE ROLE cdc LOGIN REPLICATION PASSWORD '"+password+"' IN ROLE "+pgserver.AppUser, "CREATE PUBLICATION rows FOR TABLE rows"),
		// With the defaults, the subscriber notices a dead connection after a minute, and reconnects every five seconds.
		execEach(ctx, c.host, ledger.Table, "ALTER SYSTEM SET wal_receiver_timeout = '10s'", "ALTER SYSTEM SET wal_retrieve_retry_interval = '1s'", "SELECT pg_reload_conf()"))
	if err != nil {
		return c, err
	}
	return c, errors.Join(c.Renew(ctx, primary, SubscriptionSlot), c.Renew(ctx, primary, StreamSlot))
}

// admit sets client rules that admit the consumers' role.
func (c *Consumers) admit(ctx context.Context, via *rig.Host) error {
	path := filepath.Join(c.cluster.Dir(), "consumer-rules")
	rules := fmt.Sprintf("host %s cdc %s/32 scram-sha-256\nhost all %s all scram-sha-256\n", pgserver.AppDatabase, c.host.IP, pgserver.AppUser)
	if err := os.WriteFile(path, []byte(rules), 0o600); err != nil {
		return err
	}
	_, err := via.PCP(ctx, "config", "set", "client_rules=@"+path)
	return err
}

// execEach runs each statement in a transaction of its own, in the application database.
func execEach(ctx context.Context, h *rig.Host, statements ...string) error {
	for _, sql := range statements {
		if _, err := h.QueryApp(ctx, sql); err != nil {
			return err
		}
	}
	return nil
}

// Stop ends pg_recvlogical. The subscriber ends with the cluster.
func (c *Consumers) Stop() { c.stopStream() }

// Remove ends the consumer of a slot, discards its rows, and drops the slot if the primary has it.
func (c *Consumers) Remove(ctx context.Context, primary *rig.Host, slot string) error {
	if slot == StreamSlot {
		c.stopStream()
		if err := os.RemoveAll(c.streamFile()); err != nil {
			return err
		}
	} else if n, err := c.host.QueryApp(ctx, "SELECT count(*) FROM pg_subscription"); err != nil {
		return err
	} else if n != "0" {
		const alter = "ALTER SUBSCRIPTION " + SubscriptionSlot
		if err := execEach(ctx, c.host, alter+" DISABLE", alter+" SET (slot_name = NONE)", "DROP SUBSCRIPTION "+SubscriptionSlot, "TRUNCATE rows"); err != nil {
			return err
		}
	}
	return await.Poll(ctx, "the slot "+slot+" is dropped", func(ctx context.Context) error { // its WAL sender may still run
		return primary.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '"+slot+"'")
	}, await.Limit(waitTimeout))
}

// Renew gives a consumer a new slot and a new copy of the rows ("A lost slot" in docs/external-replication.md).
func (c *Consumers) Renew(ctx context.Context, primary *rig.Host, slot string) (err error) {
	if err := c.Remove(ctx, primary, slot); err != nil {
		return err
	}
	if slot == SubscriptionSlot {
		return execEach(ctx, c.host, "CREATE SUBSCRIPTION "+slot+" CONNECTION '"+c.conninfo+"' PUBLICATION rows")
	}
	if err := c.host.Run(ctx, "pg_recvlogical", "-d", c.conninfo, "--slot", slot, "--create-slot"); err != nil {
		return err
	}
	c.copied, err = tableRows(ctx, primary)
	c.startStream(ctx)
	return err
}

func (c *Consumers) streamFile() string { return filepath.Join(c.host.SocketDir, "changes") }

// startStream runs pg_recvlogical, and starts it again whenever it exits, as systemd would.
func (c *Consumers) startStream(ctx context.Context) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	ended := make(chan struct{})
	c.stopStream = func() { cancel(); <-ended }
	go func() {
		defer close(ended)
		for ; ctx.Err() == nil; sleep.For(ctx, restartAfter) {
			err := c.host.Run(ctx, "pg_recvlogical", "-d", c.conninfo, "--slot", StreamSlot, "--start", "--no-loop",
				"--status-interval=1", "--fsync-interval=1", "--file", c.streamFile())
			if ctx.Err() == nil {
				c.streamExit = fmt.Sprintf("at %s: %v", time.Now().Format(stamp), err)
			}
		}
	}()
}

// tableRows returns the keys of the writers' table.
func tableRows(ctx context.Context, h *rig.Host) ([]string, error) {
	text, err := h.QueryApp(ctx, "SELECT string_agg(writer || ':' || id, ' ') FROM rows")
	return strings.Fields(text), err
}

var decodedInsert = regexp.MustCompile(`(?m)^table public\.rows: INSERT: writer\[text\]:'([^']*)' id\[bigint\]:(\d+) `)

// Rows returns the rows that the consumer of a slot has, each as WRITER:ID. Those of StreamSlot may repeat.
func (c *Consumers) Rows(ctx context.Context, slot string) ([]string, error) {
	if slot == SubscriptionSlot {
		return tableRows(ctx, c.host)
	}
	text, err := os.ReadFile(c.streamFile())
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	rows := slices.Clone(c.copied)
	for _, m := range decodedInsert.FindAllStringSubmatch(string(text), -1) {
		rows = append(rows, m[1]+":"+m[2])
	}
	return rows, nil
}

// Compare returns an error unless both consumers have exactly the primary's set of rows.
func (c *Consumers) Compare(ctx context.Context, primary *rig.Host) error {
	want, err := tableRows(ctx, primary)
	for _, slot := range []string{SubscriptionSlot, StreamSlot} {
		got, readErr := c.Rows(ctx, slot)
		if err = errors.Join(err, readErr); readErr != nil {
			continue
		}
		if missing, extra := without(want, got), without(got, want); len(missing)+len(extra) > 0 {
			err = errors.Join(err, late.Wrong(fmt.Errorf("the consumer of %s lacks %d of the %d rows of %s %v, and has %d others %v",
				slot, len(missing), len(want), primary.Name, missing[:min(3, len(missing))], len(extra), extra[:min(3, len(extra))])))
		}
	}
	return err
}

// without returns the rows that are not among others.
func without(rows, others []string) []string {
	omit := make(map[string]bool, len(others))
	for _, row := range others {
		omit[row] = true
	}
	return slices.DeleteFunc(slices.Clone(rows), func(row string) bool { return omit[row] })
}
