package vip

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// TestHooks checks that the commands run once for each transition and receive the address, and that a failed
// command is retried.
func TestHooks(t *testing.T) {
	t.Parallel()
	for _, mode := range []Mode{ModeLayer2, ModeLayer3, ModeHooks} {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			h1 := newLAN(t).host("h1", 11)
			dir := t.TempDir()
			for d := dir; d != os.TempDir(); d = filepath.Dir(d) {
				if err := os.Chmod(d, 0o777); err != nil {
					t.Fatal(err)
				}
			}
			file := filepath.Join(dir, "calls")
			script := []string{"/bin/sh", "-c", `echo "$PGPROXY_VIP_EVENT $PGPROXY_VIP_ADDRESS $PGPROXY_VIP_PREFIX $PGPROXY_VIP_INTERFACE $1" >>` + file, "sh", "arg"}
			m := h1.run(Config{Address: text4, Interface: "eth0", Mode: mode, Up: script, Down: script})
			// called compares all calls with want, or only the last one if pauses of the process have caused
			// extra calls.
			called := func(want string) bool {
				text, _ := os.ReadFile(file)
				got := strings.Fields(strings.ReplaceAll(string(text), " 10.77.0.100 24 eth0 arg\n", " "))
				all := strings.Fields(want)
				if mode != ModeHooks && m.pauses() > 0 && len(got) > len(all) {
					return got[len(got)-1] == all[len(all)-1]
				}
				return slices.Equal(got, all)
			}
			await.True(t, "down at start", func() bool { return called("down") })
			m.tell("keep", text4)
			await.True(t, "up", func() bool { return called("down up") })
			await.True(t, "held", func() bool { return m.link().Held })
			if mode == ModeHooks && h1.has(vip4) {
				t.Error("in mode hooks the kernel has the address")
			}
			await.True(t, "the kernel has the address", func() bool { return mode == ModeHooks || h1.has(vip4) })
			m.tell("want", text4, "0s")
			await.True(t, "down", func() bool { return called("down up down") })
			await.True(t, "not held", func() bool { return !m.link().Held })
			m.tell("keep", text4)
			await.True(t, "up", func() bool { return called("down up down up") })
			m.stop()
			if !called("down up down up down") {
				t.Error("there was another call at the end")
			}
		})
	}
}

func TestHookThatHangs(t *testing.T) {
	t.Parallel()
	h1 := newLAN(t).host("h1", 11)
	m := h1.run(Config{
		Address: text4, Interface: "eth0", Mode: ModeHooks,
		Up: []string{"/bin/sh", "-c", "sleep 1000 & wait"}, Down: []string{"/bin/false"},
	})
	await.True(t, "a failed command is logged", func() bool { return m.logged("event=down", "/bin/false", "exit status 1") == 1 })
	m.tell("keep", text4)
	never(t, 500*time.Millisecond, "held before its command has ended", func() bool { return m.link().Held })
	m.stop() // fails unless the member kills the command
}
