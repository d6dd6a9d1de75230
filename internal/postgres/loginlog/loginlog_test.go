package loginlog

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/host/exhaustion/exhaustiontest"
)

func TestRateIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Log
		var out strings.Builder
		log := slog.New(slog.NewTextHandler(&out, nil))
		expect := func(server string, err func(i int) error, lines int, text string) {
			t.Helper()
			out.Reset()
			for i := range 100 {
				l.Note(t.Context(), log, Login{For: "a client", Server: server, User: fmt.Sprint("u", i)}, err(i))
			}
			if got := out.String(); strings.Count(got, "\n") != lines || !strings.Contains(got, text) {
				t.Errorf("the log is %q, want %d lines with %q", got, lines, text)
			}
		}
		refused := func(code string) func(int) error {
			return func(i int) error {
				return fmt.Errorf("log in: %w", errors.Join(&pgconn.PgError{Code: code, Message: fmt.Sprint("not u", i)}))
			}
		}
		varying := func(i int) error { return fmt.Errorf("at %v: error %d", time.Now(), i) }

		expect("h1", func(int) error { return nil }, 0, "")
		expect("h1", func(int) error { return context.Canceled }, 0, "")
		expect("h1", refused("28P01"), 1, `level=WARN msg="cannot log in to a server" for="a client" server=h1 user=u0`)
		expect("h1", refused("57P03"), 1, "level=INFO")
		expect("h1", refused("28P01"), 0, "")
		expect("h1", varying, maxCauses-2, "error 0")
		expect("h2", refused("28P01"), 1, "not u0")
		<-time.After(time.Minute)
		expect("h1", refused("28P01"), 1, "count=200")
		expect("h1", varying, maxCauses-1, "error 0")
	})
}

func TestNamesTheLocalPorts(t *testing.T) {
	var out strings.Builder
	new(Log).Note(t.Context(), slog.New(slog.NewTextHandler(&out, nil)), Login{}, exhaustiontest.ErrNoPorts)
	if want := "net.ipv4.ip_local_port_range"; !strings.Contains(out.String(), want) {
		t.Errorf("the log has %q, want a line with %s", &out, want)
	}
}
