// Package keepalive has the TCP keepalive settings that pgproxy requests for the server's side of its connections.
package keepalive

import (
	"fmt"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// Settings make a server notice that this host has died. Each applies only where the operator has set no value.
var Settings = [...]struct {
	Name  string
	Value int
}{
	{"tcp_keepalives_idle", int(timing.ServerKeepaliveIdle / time.Second)},
	{"tcp_keepalives_interval", int(timing.ServerKeepaliveInterval / time.Second)},
	{"tcp_keepalives_count", timing.ServerKeepaliveCount},
}

// LoadedSQL is an SQL expression for the time at which the server last read its configuration files.
const LoadedSQL = "(extract(epoch FROM pg_catalog.pg_conf_load_time()) OPERATOR(pg_catalog.*) 1000000)::pg_catalog.int8"

// SetSQL returns a query that applies Settings to the session, and selects the previous source of each, and LoadedSQL.
// It does neither if the server process is not pid. The peer is then another pooler, which may reject startup options.
func SetSQL(pid uint32) string {
	const equals = " OPERATOR(pg_catalog.=) "
	var values []string
	for i, s := range Settings {
		values = append(values, fmt.Sprintf("(%d, '%s', '%d')", i, s.Name, s.Value))
	}
	return "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SELECT s.source, " + LoadedSQL +
		", CASE WHEN s.source" + equals + "'default' THEN pg_catalog.set_config(k.name, k.value, false) END" +
		" FROM (VALUES " + strings.Join(values, ", ") + ") AS k (n, name, value), pg_catalog.pg_settings AS s" +
		" WHERE s.name" + equals + "k.name AND pg_catalog.pg_backend_pid()" + equals + fmt.Sprint(pid) + " ORDER BY k.n"
}
