package proxy

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// roomTest is a primary with two members, and a third member that refuses every request for room. The roles owner and
// guest have the password x. The monitor role has no privileges beyond the auth query.
type roomTest struct {
	primary *pgtest.Server
	members [2]*Server
	asked   atomic.Pointer[func()] // called once, when the third member gets a request
}

func newRoomTest(t *testing.T, maxConnections string, change func(*Config)) *roomTest {
	settings := map[string]string{"autovacuum": "off", "max_connections": maxConnections}
	r := &roomTest{primary: pgtest.StartCluster(t, pgtest.Options{Settings: settings}).Primary()}
	execAlone(t, r.primary, "CREATE ROLE owner LOGIN CREATEDB PASSWORD 'x'", "CREATE ROLE guest LOGIN CREATEDB PASSWORD 'x'")
	var started [2]atomic.Pointer[Server]
	for i := range r.members {
		execAlone(t, r.primary, "DROP SCHEMA IF EXISTS pgproxy CASCADE")
		r.members[i] = servePostgresWith(t, r.primary, change, Deps{
			OtherMembers: func() []string { return []string{"other", "old"} },
			AskForRoom: func(ctx context.Context, member string, request []byte) error {
				if member == "old" {
					if f := r.asked.Swap(nil); f != nil {
						(*f)()
					}
					return errors.New("unknown request")
				}
				return started[1-i].Load().MakeRoom(ctx, request)
			},
		})
		r.members[i].cluster.NoteTransactionMode() // makes the member listen for DDL although there is no standby
		started[i].Store(r.members[i])
	}
	return r
}

func (r *roomTest) connect(t *testing.T, member int, role, database string) *pgx.Conn {
	t.Helper()
	return connect(t, dsn(r.members[member].Addr(), role, "x", database, ""))
}

// use creates a database of owner, and returns a client of each member in it. Both members listen for its DDL.
func (r *roomTest) use(t *testing.T, role, database string) (clients []*pgx.Conn) {
	t.Helper()
	execAlone(t, r.primary, "CREATE DATABASE "+database+" OWNER owner")
	if err := r.primary.Exec(t.Context(), database, "BEGIN; SET LOCAL search_path = pg_catalog;"+DDLTriggerSQL+"COMMIT"); err != nil {
		t.Fatal(err)
	}
	for i, s := range r.members {
		clients = append(clients, r.connect(t, i, role, database))
		awaitSchemaOf(t, s, database, "proven", proven)
		value(t, clients[i], "1")
	}
	return clients
}

// wantOutcome runs sql and checks its SQLSTATE, which is empty after a success.
func wantOutcome(t *testing.T, conn *pgx.Conn, want, sql string, args ...any) {
	t.Helper()
	_, err := conn.Exec(t.Context(), sql, args...)
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code != want || !ok && (err != nil || want != "") {
		t.Errorf("%s: error %v, want SQLSTATE %q", sql, err, want)
	}
}

const terminateAll = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND datname = "

// TestMembersVacateDatabase checks that neither the listeners nor another role's pooled connections are in an owner's
// way, and that no other role can close them.
func TestMembersVacateDatabase(t *testing.T) {
	r := newRoomTest(t, "100", func(cfg *Config) { cfg.Pool.Mode, cfg.Pool.Min = pool.Transaction, 1 })
	owner, stranger := r.connect(t, 0, "owner", "postgres"), connect(t, appDSN(r.members[0], ""))
	execAlone(t, r.primary, "ALTER ROLE app CREATEDB")
	for i, sql := range []string{
		"DROP DATABASE %s", "DROP DATABASE %s WITH (FORCE)", "ALTER DATABASE %s RENAME TO renamed",
		"CREATE DATABASE copied TEMPLATE %s", terminateAll + "'%s'",
	} {
		name := fmt.Sprint("d", i)
		sql = fmt.Sprintf(sql, name)
		pid := value(t, r.use(t, "guest", name)[0], "pg_backend_pid()")
		wantOutcome(t, stranger, pgerrcode.InsufficientPrivilege, sql)
		if got := value(t, owner, "SELECT count(*) FROM pg_stat_activity WHERE pid = "+pid); got != "1" {
			t.Errorf("%s by a stranger: %s of the pooled connection remain, want 1", sql, got)
		}
		wantOutcome(t, owner, "", sql)
	}
	r.use(t, "guest", "bound")
	wantOutcome(t, owner, "", terminateAll+"$1", "bound")
	awaitSchemaOf(t, r.members[1], "bound", "proven again", proven)

	wantOutcome(t, r.use(t, "guest", "shared")[0], "", terminateAll+"current_database()")

	wantOutcome(t, r.use(t, "owner", "heard")[1], "", "LISTEN jobs")
	wantOutcome(t, owner, "", "DROP DATABASE heard (FORCE)")
}

// TestCanceledDropIsNotSent cancels a statement while it waits for a member.
func TestCanceledDropIsNotSent(t *testing.T) {
	r := newRoomTest(t, "100", func(cfg *Config) { cfg.Pool.Mode = pool.Session })
	owner, clients := r.connect(t, 0, "owner", "postgres"), r.use(t, "owner", "kept")
	r.asked.Store(new(func() { _ = owner.PgConn().CancelRequest(t.Context()) })) // The outcome shows a failure.
	wantOutcome(t, owner, pgerrcode.QueryCanceled, "DROP DATABASE kept (FORCE)")
	value(t, clients[0], "1")
	wantOutcome(t, owner, "", "DROP DATABASE kept (FORCE)")
}

// TestSessionBlocksDrop checks that a client in session mode keeps its connection, and blocks a DROP until it leaves.
func TestSessionBlocksDrop(t *testing.T) {
	t.Parallel() // the server waits for five seconds
	r := newRoomTest(t, "100", func(cfg *Config) { cfg.Pool.Mode = pool.Session })
	owner, clients := r.connect(t, 0, "owner", "postgres"), r.use(t, "guest", "used")
	wantOutcome(t, owner, pgerrcode.ObjectInUse, "DROP DATABASE used")
	for _, c := range clients {
		value(t, c, "1")
		c.Close(t.Context())
	}
	wantOutcome(t, owner, "", "DROP DATABASE used")
}

// TestMembersMakeRoom checks that clients get every slot of a database or server, except one for the lookups of each
// member, and that both members report the client for which none is left.
func TestMembersMakeRoom(t *testing.T) {
	for limit, clients := range map[string]int{"4": 4, "-1": 8} {
		t.Run("CONNECTION LIMIT "+limit, func(t *testing.T) {
			t.Parallel()
			r := newRoomTest(t, "13", func(cfg *Config) { cfg.Pool.Mode, cfg.Pool.Wait, cfg.Auth.Cache = pool.Session, time.Minute, time.Hour })
			r.use(t, "guest", "tight")
			execAlone(t, r.primary, "ALTER DATABASE tight CONNECTION LIMIT "+limit)
			for range clients - len(r.members) {
				value(t, r.connect(t, 0, "guest", "tight"), "1")
			}
			if n, _ := r.members[0].RefusedClients(); n != 0 {
				t.Errorf("RefusedClients() = %d, want 0", n)
			}
			ctx, giveUp := context.WithCancel(t.Context())
			defer giveUp()
			go func() {
				if conn, err := pgx.Connect(ctx, dsn(r.members[0].Addr(), "guest", "x", "tight", "")); err == nil {
					_ = conn.Ping(ctx)
					conn.Close(ctx)
				}
			}()
			await.True(t, "one more client waits", func() bool { return len(r.members[0].cluster.Pools.Shortages()) > 0 })
			giveUp()
			for _, s := range r.members {
				if _, err := s.cluster.Connector.Ask(t.Context(), s.cluster.State().Backends[0], "SELECT 1"); err != nil {
					t.Errorf("a lookup on the full server: %v, want no error", err)
				}
				await.Until(t, "the client is reported", func(context.Context) error {
					n, _ := s.RefusedClients()
					return await.Equal(n, 1)
				})
			}
		})
	}
}
