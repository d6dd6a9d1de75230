package scenario

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// guaranteeWorks lists the kinds of routine work that can weaken the guarantee of failover.synchronous, which
// is that no acknowledged commit is lost.
var guaranteeWorks = []fault{
	{"stranger-receiver", func(t target) injection {
		return t.stranger("pg_receivewal", t.outsiders.scratch, t.random.IntN(2) == 0, t.startReceiver)
	}},
	{"local-commits", localCommits},
	{"stranger-copy", func(t target) injection {
		return t.stranger("a copy of the standby", t.outsiders.scratch, true, t.startCopy)
	}},
	{"subscription", subscription},
	{"stranger-subscriber", func(t target) injection {
		return t.stranger("a subscriber", t.outsiders.partner, t.random.IntN(2) == 0, t.startSubscriber)
	}},
}

// startStranger connects an outside WAL receiver to the primary with the given application_name. It returns
// an idempotent function that removes the receiver.
type startStranger func(ctx context.Context, name string) (stop func(context.Context) error, err error)

// stranger returns an injection in which a host outside the cluster streams from the primary under a
// standby's name. The primary is then killed while it is ahead of its standbys. If exact is true, the name is
// the standby's current application_name, and status must report the outside receiver. Otherwise it is the
// plain backend name, and the receiver must not confirm commits.
func (t target) stranger(kind string, from *rig.Host, exact bool, start startStranger) injection {
	standby := t.standby()
	what := kind + " streams with the name of the backend " + standby.Name
	if exact {
		what = kind + " streams with the current application_name of " + standby.Name
	}
	var stop func(context.Context) error
	begin := func(ctx context.Context) (err error) {
		if err := t.awaitProtected(ctx); err != nil {
			return err
		}
		name := standby.Name
		if exact {
			if name, err = t.Primary.Query(ctx, "SELECT application_name FROM pg_stat_replication WHERE "+isStandby(standby)); err != nil {
				return err
			}
		}
		if stop, err = start(ctx, name); err != nil {
			return err
		}
		if exact {
			return t.awaitStatus(ctx, "reports the stranger", func(s clusterstatus.Status) bool { return mentions(s.Trouble, from.IP) })
		}
		return t.confirmsNothing(ctx, from)
	}
	s := t.work(what, noSecondTry(begin), func(ctx context.Context) error { return stop(ctx) })
	s.then = []injection{t.killAhead()}
	return s
}

// noSecondTry wraps begin so that its errors never cause the round to be repeated. A second attempt would
// collide with the objects that the first one created.
func noSecondTry(begin func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		if err := begin(ctx); err != nil {
			return late.Wrong(err)
		}
		return nil
	}
}

// awaitProtected waits until both standbys can confirm commits and status reports no problem other than
// archive problems. Outside receivers of earlier rounds must therefore have disappeared from status.
func (t target) awaitProtected(ctx context.Context) error {
	return await.Poll(ctx, "the guarantee is in force", func(ctx context.Context) error {
		s, err := t.standby().Status(ctx)
		if err != nil {
			return err
		}
		for _, line := range s.Trouble {
			if !ofArchive(line) { // archive problems are checked at the end (rule 10)
				return errors.New(line.Reason)
			}
		}
		n, err := t.Primary.Query(ctx, "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'")
		if err == nil && n != fmt.Sprint(len(t.Servers())-1) {
			err = fmt.Errorf("%s standbys may confirm commits", n)
		}
		return err
	}, await.Limit(waitTimeout))
}

// confirmsNothing waits until the outside host is streaming, and checks that it cannot confirm commits.
func (t target) confirmsNothing(ctx context.Context, from *rig.Host) error {
	var confirms string
	err := await.Poll(ctx, from.Name+" streams", func(ctx context.Context) (err error) {
		confirms, err = t.Primary.Query(ctx, "SELECT bool_or(sync_priority > 0) FROM pg_stat_replication WHERE "+streamsTo(from))
		if err == nil && confirms == "" {
			err = errors.New("it is not in pg_stat_replication")
		}
		return err
	}, await.Limit(waitTimeout))
	if err == nil && confirms == "t" {
		err = errors.New("rule 9: synchronous_standby_names lets the stranger confirm commits")
	}
	return err
}

// streamsTo returns an SQL condition that selects the rows of pg_stat_replication that stream to h.
func streamsTo(h *rig.Host) string {
	return "state = 'streaming' AND client_addr IN ('" + h.IP + "', '" + h.IPOn(rig.ReplicationSubnet) + "')"
}

// isStandby returns an SQL condition that selects the row of pg_stat_replication for the standby on h. A
// standby's application_name begins with its backend name.
func isStandby(h *rig.Host) string {
	return streamsTo(h) + " AND starts_with(application_name, '" + h.Name + "')"
}

func (t target) startReceiver(ctx context.Context, name string) (func(context.Context) error, error) {
	stop, err := t.outsiders.scratch.ReceiveWAL(ctx, t.Primary, name)
	return func(context.Context) error { return stop() }, err
}

// startCopy starts a clone of the standby from a base backup, and terminates the standby's WAL sender until
// the clone has taken over its replication slot. The clone inherits the standby's application_name from the
// copied files.
func (t target) startCopy(ctx context.Context, _ string) (func(context.Context) error, error) {
	standby, scratch := t.standby(), t.outsiders.scratch
	if err := scratch.CopyServer(ctx, standby); err != nil {
		return nil, err
	}
	if err := scratch.Configure(map[string]string{"wal_retrieve_retry_interval": "100ms"}); err != nil {
		return nil, err
	}
	if err := scratch.StartServer(ctx); err != nil {
		return nil, err
	}
	err := await.Poll(ctx, "the copy has the slot of "+standby.Name, func(ctx context.Context) error {
		n, err := t.Primary.Query(ctx, "SELECT count(*) FROM pg_stat_replication WHERE "+streamsTo(scratch))
		if err != nil || n != "0" {
			return err
		}
		return errors.Join(errors.New("it does not stream"), t.Primary.Exec(ctx, "SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE "+isStandby(standby)))
	}, await.Limit(waitTimeout))
	return func(context.Context) error { return scratch.DeleteData() }, err
}

// startSubscriber subscribes the outside partner server to an empty publication. A subscriber confirms WAL
// positions even if it has received no changes for them.
func (t target) startSubscriber(ctx context.Context, name string) (func(context.Context) error, error) {
	partner, publisher := t.outsiders.partner, t.Primary
	err := partner.Exec(ctx, fmt.Sprintf("CREATE SUBSCRIPTION stranger CONNECTION '%s dbname=postgres application_name=%s' PUBLICATION nothing",
		publisher.Conninfo(pgserver.Superuser), name))
	return func(ctx context.Context) error {
		// The slot is dropped separately, because the publisher may have lost it in a rewind.
		err := partner.Exec(ctx, `DO 'BEGIN ALTER SUBSCRIPTION stranger DISABLE; ALTER SUBSCRIPTION stranger SET (slot_name = NONE);
			EXCEPTION WHEN undefined_object THEN END'`)
		if err != nil {
			return err
		}
		return errors.Join(partner.Exec(ctx, "DROP SUBSCRIPTION IF EXISTS stranger"),
			publisher.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = 'stranger'"))
	}, err
}

// localCommits returns an injection in which a role with synchronous_commit = local writes rows. The primary
// is then killed while it is ahead of its standbys. Archiving fails on the primary, so it rejoins with an
// unarchived segment that contains discarded rows.
func localCommits(t target) injection {
	role := fmt.Sprintf("batch_%d", t.random.Uint32())
	begin := func(ctx context.Context) error {
		err := t.Primary.Exec(ctx, fmt.Sprintf("DROP ROLE IF EXISTS %[1]s; CREATE ROLE %[1]s LOGIN PASSWORD '%[2]s' IN ROLE %[3]s; ALTER ROLE %[1]s SET synchronous_commit = local",
			role, t.Password(pgserver.AppUser), pgserver.AppUser))
		if err != nil {
			return err
		}
		if err := t.awaitStatus(ctx, "has a note on the role", func(s clusterstatus.Status) bool { return mentions(s.Notes, role, "synchronous_commit") }); err != nil {
			return err
		}
		// The writer connects directly to the server, so that its commits do not depend on the member that
		// holds the virtual IP.
		w := NewWriter(t.Writer.Name()+commitsLocally, pace, func() *pgx.ConnConfig {
			cfg := t.ClientConfig(t.Primary.IP, rig.ServerPort, connectTimeout)
			cfg.User = role
			return cfg
		})
		t.start(w)
		return late.Within(ctx, waitTimeout, func(ctx context.Context) error { return w.AwaitAcked(ctx, time.Time{}, 5) })
	}
	s := t.work("the role "+role+" commits locally", noSecondTry(begin), func(ctx context.Context) error {
		return t.onPrimary(ctx, "ALTER ROLE "+role+" RESET synchronous_commit")
	})
	s.then = []injection{t.troubleArchive(rig.ArchiveFails, t.Primary), t.killAhead()}
	return s
}

// feedTable creates the table that the outside partner server publishes to the cluster.
const feedTable = "CREATE TABLE feed (word text)"

// subscription subscribes the cluster to the outside partner server with PostgreSQL's default settings, under
// which a subscription commits asynchronously. After the fault, the subscription must still work and status
// must still show a note about it.
func subscription(t target) injection {
	name, partner := fmt.Sprintf("feed_%d", t.random.Uint32()), t.outsiders.partner
	onPrimary := func(ctx context.Context, sql string) (string, error) {
		primary, err := t.currentPrimary(ctx)
		if err != nil {
			return "", err
		}
		return primary.QueryApp(ctx, sql)
	}
	works := func(ctx context.Context) error {
		word, err := partner.Query(ctx, "INSERT INTO feed VALUES (gen_random_uuid()) RETURNING word")
		if err != nil {
			return err
		}
		err = await.Poll(ctx, "a published row has arrived", func(ctx context.Context) error {
			n, err := onPrimary(ctx, "SELECT count(*) FROM feed WHERE word = '"+word+"'")
			if err == nil && n == "0" {
				err = errors.New("the primary does not have it")
			}
			return err
		}, await.Limit(waitTimeout))
		if err != nil {
			return err
		}
		return t.awaitStatus(ctx, "has a note on the subscription", func(s clusterstatus.Status) bool { return mentions(s.Notes, "ALTER SUBSCRIPTION", name) })
	}
	s := t.work("the cluster has the subscription "+name, noSecondTry(func(ctx context.Context) error {
		_, err := onPrimary(ctx, fmt.Sprintf("CREATE SUBSCRIPTION %s CONNECTION '%s dbname=postgres' PUBLICATION feed WITH (copy_data = false)",
			name, partner.Conninfo(pgserver.Superuser)))
		if err != nil {
			return err
		}
		return works(ctx)
	}), nil)
	s.afterwards = noSecondTry(func(ctx context.Context) error {
		if err := works(ctx); err != nil {
			return err
		}
		_, err := onPrimary(ctx, "DROP SUBSCRIPTION "+name)
		return err
	})
	return s
}
