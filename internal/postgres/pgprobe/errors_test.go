package pgprobe

import (
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

func TestServerErrorsAreCleaned(t *testing.T) {
	server := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	cfg, err := pgconn.ParseConfig(server.DSN("postgres", pgtest.MonitorUser))
	if err != nil {
		t.Fatal(err)
	}
	pg, raw, err := Login(t.Context(), cfg, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	conn := Keep(pg, raw, nil)
	defer conn.Close()
	_, failed := conn.Exec(t.Context(), "TABLE \"x\x1b[31m\nforged\"")
	cfg.RuntimeParams["work_mem"] = "x\x1b[31m\nforged"
	_, _, refused := Login(t.Context(), cfg, time.Minute)
	for _, err := range []error{failed, refused} {
		if err == nil || !strings.Contains(err.Error(), "x?[31m forged") {
			t.Errorf("error %q", err)
		}
	}
}
