package agent

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

func TestCheckUpdate(t *testing.T) {
	h1 := newWorld(t, pgtest.Options{}).hosts["h1"]
	h1.waitLayoutSaved()
	postgres := "exec " + filepath.Join(h1.cfg.BinDirectory, "postgres") + ` "$@"`
	for _, c := range []struct{ program, want string }{
		{postgres, ""},
		{"echo libnew.so is missing >&2; exit 127", "libnew.so is missing"},
		{"echo 'postgres (PostgreSQL) 99.1'", "but the data needs version"},
		{postgres + " -c shared_buffers=many", "shared_buffers"},
		{postgres + " -c shared_preload_libraries=gone", "names gone"},
	} {
		h1.replaceProgram(t, "postgres", c.program+"\n")
		h1.agent.server.UsePaths(h1.cfg.Paths(), h1.cfg.LogFile)
		if err := h1.agent.checkUpdate(t.Context()); (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("with the program %q, checkUpdate = %v, want %q", c.program, err, c.want)
		}
	}
}
