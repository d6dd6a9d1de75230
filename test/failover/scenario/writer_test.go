package scenario

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

// TestWriterAccountsForACrash runs a Writer directly against PostgreSQL and kills the server under load.
// PostgreSQL loses no acknowledged row in a crash, so the account must show no loss.
func TestWriterAccountsForACrash(t *testing.T) {
	built, err := installation.Build(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "writer-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	c, err := rig.New(t.Context(), rig.Options{Servers: 1, Dir: dir, Binary: built.Proxy})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if err := c.StartServers(ctx); err != nil {
		t.Fatal(err)
	}
	h1 := c.Host("h1")
	r := &Run{Cluster: c, Log: t.Logf, Primary: h1, At: time.Now()}
	if _, err := h1.QueryApp(ctx, ledger.Table+"; GRANT ALL ON rows TO app"); err != nil {
		t.Fatal(err)
	}
	r.Writer = NewWriter("crash", time.Millisecond, func() *pgx.ConnConfig {
		return c.ClientConfig(h1.IP, rig.ServerPort, connectTimeout)
	})
	r.Writer.SetTimeout(waitTimeout)
	stop := r.Writer.Start(ctx)
	defer stop()
	for range 2 {
		steps := []func() error{
			func() error { return r.awaitAcked(ctx, time.Now(), 50) },
			h1.KillServer,
			func() error {
				return await.Poll(ctx, "the server is gone", func(context.Context) error {
					if len(h1.ServerProcesses()) > 0 {
						return errors.New("it is there")
					}
					return nil
				}, await.Limit(waitTimeout))
			},
			func() error { return h1.StartServer(ctx) },
			func() error { return r.awaitAcked(ctx, time.Now(), 1) },
		}
		for _, step := range steps {
			if err := step(); err != nil {
				t.Fatal(err)
			}
		}
	}
	stop()
	a, err := r.Writer.Account(ctx, h1.QueryApp, r.At)
	if err != nil {
		t.Fatal(err)
	}
	t.Log(&a)
	if a.Acked < 100 || a.Check(0) != nil || a.Sessions != 2 || a.Gap < 10*time.Millisecond {
		t.Errorf("account of two crashes: %s", &a)
	}

	// A row that another session deletes must be reported as lost.
	if _, err := h1.QueryApp(ctx, "DELETE FROM rows WHERE id = 7"); err != nil {
		t.Fatal(err)
	}
	if a, err = r.Writer.Account(ctx, h1.QueryApp, r.At); err != nil {
		t.Fatal(err)
	}
	if len(a.Lost) != 1 || a.Lost[0].ID != 7 || !strings.HasPrefix(a.Lost[0].Server, h1.IP+"/0000000") {
		t.Errorf("lost %v, want row 7, acknowledged by %s", a.Lost, h1.IP)
	}
}

func TestFindNamesTheOthers(t *testing.T) {
	names := map[string]bool{}
	for _, s := range All() {
		if names[s.Name] || s.Name == "" || s.What == "" || s.Break == nil {
			t.Errorf("scenario %q: no name of its own, or incomplete", s.Name)
		}
		names[s.Name] = true
		if _, err := Find(All(), s.Name); err != nil {
			t.Error(err)
		}
	}
	if _, err := Find(All(), "nothing"); err == nil || !strings.Contains(err.Error(), "kill-primary") {
		t.Errorf("the error of a wrong name is %v", err)
	}
}
