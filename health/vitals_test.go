package health

import (
	"strconv"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestVitals follows a primary through a restart, both kinds of crashes and a smart shutdown.
func TestVitals(t *testing.T) {
	w := newWorld(t, 1)
	ctx, h1 := t.Context(), w.pg.Primary()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	login := func() bool {
		o, err := w.ProbeLogin(ctx, "h1")
		return err == nil && o.Ready
	}
	w.exec("h1", "CREATE TABLE t ()")
	mark := w.Sampler().Mark()
	await.True(t, "the probes alone show that h2 has the write", func() bool { return w.Vitals("h2").Replayed.Round > mark })

	must(h1.Restart(ctx, pgtest.StopFast))
	await.True(t, "h1 is ready", login)
	if v := w.Vitals("h1"); !v.Recovered.IsZero() || !v.CrashWarning.IsZero() {
		t.Fatalf("after a clean restart, Vitals = %+v, want no crash", v)
	}

	must(h1.Kill(ctx))
	must(h1.Start(ctx))
	await.True(t, "the new postmaster has recovered", func() bool { return !w.Vitals("h1").Recovered.IsZero() })

	text, err := h1.QueryValue(ctx, "postgres", "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
	must(err)
	pid, err := strconv.Atoi(text)
	must(err)
	must(syscall.Kill(pid, syscall.SIGKILL))
	await.True(t, "the same postmaster has recovered", func() bool {
		v := w.Vitals("h1")
		return !v.CrashWarning.IsZero() && v.Recovered.After(v.CrashWarning)
	})

	conn, err := h1.Conn(ctx, "postgres", pgtest.Superuser)
	must(err)
	must(h1.BeginSmartShutdown())
	await.True(t, "h1 is stopping", func() bool { return !login() && !w.Vitals("h1").StoppingSince.IsZero() })
	must(conn.Close(ctx))
	await.True(t, "the shutdown is over", func() bool { return w.Vitals("h1").StoppingSince.IsZero() })
}
