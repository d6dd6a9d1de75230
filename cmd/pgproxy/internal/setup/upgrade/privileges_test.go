package upgrade

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

// TestPlanForOtherPaths has a plan, which the server's user can write, that names data_dir as the old data directory.
func TestPlanForOtherPaths(t *testing.T) {
	const text = "backends: [{name: h1, address: \"10.0.0.1:5432\"}]\ndata_dir: /state\n"
	if got := withNewPaths(text, &pgupgrade.Plan{Old: pgupgrade.Paths{Data: "/state", Config: "/state/a", Bin: "/b"}, New: pgupgrade.Paths{Data: "/data"}}); got != text {
		t.Errorf("a plan for other paths changes pgproxy.yaml to %q, want %q", got, text)
	}
}
