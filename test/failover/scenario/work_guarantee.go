package scenario

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// guaranteeWorks are the kinds of work that can weaken the guarantee of failover.synchronous.
var guaranteeWorks = []fault{
	{"stranger-receiver", func(t target) strike {
		return t.stranger("pg_receivewal", t.outsiders.scratch, t.random.IntN(2) == 0, t.startReceiver)
	}},
	{"local-commits", localCommits},
	{"stranger-copy", func(t target) strike {
		return t.stranger("a copy of the standby", t.outsiders.scratch, true, t.startCopy)
	}},
	{"subscription", subscription},
	{"stranger-subscriber", func(t target) strike {
		return t.stranger("a subscriber", t.outsiders.partner, t.random.IntN(2) == 0, t.startSubscriber)
	}},
}

// startStranger connects a stranger to the primary under an application_name. It returns an idempotent function that removes it.
type startStranger func(ctx context.Context, name string) (stop func(context.Context) error, err error)

// stranger has an outsider stream from the primary under the name of a standby, and then the primary fails ahead of its standbys.
// With exact, the name is the standby's current application_name, and status must report the stranger. Otherwise it is the
// backend's plain name, which must confirm no commit.
func (t target) stranger(kind string, from *rig.Host, exact bool, start startStranger) strike {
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
			return t.awaitStatus(ctx, "reports the stranger", func(s status) bool { return mentions(s.Trouble, from.IP) })
		}
		return t.confirmsNothing(ctx, from)
	}
	s := t.work(what, noSecondTry(begin), func(ctx context.Context) error { return stop(ctx) })
	s.then = []strike{t.killAhead()}
	return s
}

// noSecondTry makes every error of begin final, because a second try would meet what the first one has left.
func noSecondTry(begin func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		if err := begin(ctx); err != nil {
			return late.Wrong(err)
		}
		return nil
	}
}

// awaitProtected waits until the guarantee is in force with both standbys, and status has forgotten earlier strangers.
func (t target) awaitProtected(ctx context.Context) error {
	return eventually(ctx, "the guarantee is in force", func(ctx context.Context) error {
		s, err := readStatus(ctx, t.standby())
		if err != nil {
			return err
		}
		for _, line := range s.Trouble {
			if !line.ofArchive() { // those are checked at the end, by rule 10
				return errors.New(line.Reason)
			}
		}
		n, err := t.Primary.Query(ctx, "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'")
		if err == nil && n != fmt.Sprint(len(t.Servers())-1) {
			err = fmt.Errorf("%s standbys may confirm commits", n)
		}
		return err
	})
}

// confirmsNothing waits until an outsider streams, and checks that commits do not wait for it.
func (t target) confirmsNothing(ctx context.Context, from *rig.Host) error {
	var confirms string
	err := eventually(ctx, from.Name+" streams", func(ctx context.Context) (err error) {
		confirms, err = t.Primary.Query(ctx, "SELECT bool_or(sync_priority > 0) FROM pg_stat_replication WHERE "+streamsTo(from))
		if err == nil && confirms == "" {
			err = errors.New("it is not in pg_stat_replication")
		}
		return err
	})
	if err == nil && confirms == "t" {
		err = errors.New("rule 9: synchronous_standby_names lets the stranger confirm commits")
	}
	return err
}

// streamsTo returns the condition for the rows of pg_stat_replication that stream to a host.
func streamsTo(h *rig.Host) string { return "state = 'streaming' AND client_addr = '" + h.IP + "'" }

// isStandby returns the condition for the row of pg_stat_replication of a backend, whose application_name begins with its name.
func isStandby(h *rig.Host) string {
	return streamsTo(h) + " AND starts_with(application_name, '" + h.Name + "')"
}

func (t target) startReceiver(ctx context.Context, name string) (func(context.Context) error, error) {
	stop, err := t.outsiders.scratch.ReceiveWAL(ctx, t.Primary, name)
	return func(context.Context) error { return stop() }, err
}

// startCopy starts a base backup of the standby, and ends the standby's WAL sender until the copy has taken its replication slot.
// The copy has the standby's application_name in its own files.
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
	err := eventually(ctx, "the copy has the slot of "+standby.Name, func(ctx context.Context) error {
		n, err := t.Primary.Query(ctx, "SELECT count(*) FROM pg_stat_replication WHERE "+streamsTo(scratch))
		if err != nil || n != "0" {
			return err
		}
		return errors.Join(errors.New("it does not stream"), t.Primary.Exec(ctx, "SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE "+isStandby(standby)))
	})
	return func(context.Context) error { return scratch.DeleteData() }, err
}

// startSubscriber subscribes the partner to an empty publication. A subscriber confirms all WAL that it has been told to skip.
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

// localCommits has a role with synchronous_commit = local write rows, and then the primary fails ahead of its standbys. The archive
// fails for the primary, so that it comes back with an unarchived segment that has discarded rows.
func localCommits(t target) strike {
	role := fmt.Sprintf("batch_%d", t.random.Uint32())
	begin := func(ctx context.Context) error {
		err := t.Primary.Exec(ctx, fmt.Sprintf("DROP ROLE IF EXISTS %[1]s; CREATE ROLE %[1]s LOGIN PASSWORD '%[2]s' IN ROLE %[3]s; ALTER ROLE %[1]s SET synchronous_commit = local",
			role, t.Password(pgserver.AppUser), pgserver.AppUser))
		if err != nil {
			return err
		}
		if err := t.awaitStatus(ctx, "has a note on the role", func(s status) bool { return mentions(s.Notes, role, "synchronous_commit") }); err != nil {
			return err
		}
		// The writer connects to the server itself, so that its commits do not depend on the member that holds the virtual IP.
		w := NewWriter(t.Writer.name+"-local", pace, func() *pgx.ConnConfig {
			cfg := t.ClientConfig(t.Primary.IP, rig.ServerPort, connectTimeout)
			cfg.User = role
			return cfg
		})
		w.commitsLocally = true
		t.start(w)
		return late.Within(ctx, patience, func(ctx context.Context) error { return w.AwaitAcked(ctx, time.Time{}, 5) })
	}
	s := t.work("the role "+role+" commits locally", noSecondTry(begin), func(ctx context.Context) error {
		return t.onPrimary(ctx, "ALTER ROLE "+role+" RESET synchronous_commit")
	})
	s.then = []strike{t.troubleArchive(rig.ArchiveFails, t.Primary), t.killAhead()}
	return s
}

// feedTable is the table that the partner publishes to the cluster.
const feedTable = "CREATE TABLE feed (word text)"

// subscription subscribes the cluster to the partner with PostgreSQL's default, which commits asynchronously. After the fault the
// subscription must go on, and status must still have its note.
func subscription(t target) strike {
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
		err = eventually(ctx, "a published row has arrived", func(ctx context.Context) error {
			n, err := onPrimary(ctx, "SELECT count(*) FROM feed WHERE word = '"+word+"'")
			if err == nil && n == "0" {
				err = errors.New("the primary does not have it")
			}
			return err
		})
		if err != nil {
			return err
		}
		return t.awaitStatus(ctx, "has a note on the subscription", func(s status) bool { return mentions(s.Notes, "ALTER SUBSCRIPTION", name) })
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
