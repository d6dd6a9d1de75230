package robustness

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestSlotsOfTwo runs two pgproxy processes against one server. The idle connections of the first fill the
// server's max_connections, and it must close some for the clients of the second.
func TestSlotsOfTwo(t *testing.T) {
	const slots, guests = 20, 5
	c := pgtest.StartCluster(t, pgtest.Options{Settings: map[string]string{"max_connections": fmt.Sprint(slots)}})
	var roles strings.Builder
	for i := range slots + guests {
		fmt.Fprintf(&roles, "CREATE ROLE tenant%d LOGIN PASSWORD '%s'; ", i, pgtest.Password(fmt.Sprintf("tenant%d", i)))
	}
	must(t, c.Primary().Exec(t.Context(), "postgres", roles.String()))
	o := proxytest.Options{Sections: fmt.Sprintf("pool: {wait: %v}\n", hangTimeout)}
	first, second := startProxy(t, c, o), startProxy(t, c, o)
	for i := range slots {
		conn, err := pgx.Connect(t.Context(), first.DSN(pgtest.AppDatabase, fmt.Sprintf("tenant%d", i)))
		must(t, err)
		must(t, conn.Close(t.Context()))
	}
	for i := range guests { // These clients stay connected, so the second pgproxy has no idle connection to close.
		connectTo(t, second.DSN(pgtest.AppDatabase, fmt.Sprintf("tenant%d", slots+i)))
	}
}
