package rig

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestPowerCutDropsUnsyncedWrites also checks that a committed row and the end of the server log survive.
func TestPowerCutDropsUnsyncedWrites(t *testing.T) {
	c := startServers(t, Options{Servers: 1, Disk: 1 << 30})
	h1 := c.Host("h1")
	file := filepath.Join(h1.MemberDir, "file")
	must(t, h1.Exec(t.Context(), "CREATE TABLE cuts (name text)"))
	for name, cut := range map[string]func() error{"CutPower": c.CutPower, "SwitchOff": h1.SwitchOff} {
		must(t, os.WriteFile(file, []byte("synced"), 0o600))
		must(t, h1.Sync())
		must(t, h1.Exec(t.Context(), "INSERT INTO cuts VALUES ('"+name+"'); DO $$BEGIN RAISE LOG 'before "+name+"'; END$$"))
		f, err := os.OpenFile(file, os.O_WRONLY, 0)
		must(t, err)
		_, err = f.WriteString("cached")
		must(t, err)
		must(t, f.Close())

		must(t, cut())
		if got, err := os.ReadFile(file); string(got) != "synced" {
			t.Errorf("after %s, the file has %q (%v), want %q", name, got, err, "synced")
		}
		if got := tail(h1.ServerLog(), 5); !strings.Contains(got, "before "+name) {
			t.Errorf("after %s, the server log ends with %q, want its last message", name, got)
		}
		must(t, h1.StartServer(t.Context()))
		if got, err := h1.Query(t.Context(), "SELECT count(*) FROM cuts WHERE name = '"+name+"'"); got != "1" {
			t.Errorf("after %s, the table has %q new rows (%v), want 1", name, got, err)
		}
	}
}

func TestSlowStart(t *testing.T) {
	const delay = time.Second
	h1 := startServers(t, Options{Servers: 1, SlowDisks: true}).Host("h1")
	for _, c := range []struct{ launch, recovery time.Duration }{{delay, 0}, {0, delay}} {
		must(t, h1.StopServer(t.Context(), "immediate"))
		must(t, h1.SlowStart(c.launch, c.recovery))
		began := time.Now()
		must(t, h1.StartServer(t.Context()))
		if took := time.Since(began); took < delay {
			t.Errorf("with SlowStart(%v, %v), the start took %v, want at least %v", c.launch, c.recovery, took, delay)
		}
	}
}
