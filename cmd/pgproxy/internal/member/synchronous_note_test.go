package member

import (
	"testing"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/watchdog"
)

func TestSynchronousNotes(t *testing.T) {
	config := func(change func(*configs.Config)) *configs.Config {
		c := configs.Default()
		c.Agent, c.Watchdog = new(agent.Default()), new(watchdog.Default())
		change(c)
		return c
	}
	usual := config(func(*configs.Config) {})
	off := config(func(c *configs.Config) { c.Failover.Synchronous = failover.SynchronousOff })
	for _, c := range []struct {
		name    string
		file    *configs.Config
		running *pcp.Running
		want    int
	}{
		{"no member runs", usual, nil, 2},
		{"a member runs with the default of 1.5.0", usual, &pcp.Running{Keys: configs.KeysOf(off)}, 2},
		{"a member runs with auto", usual, &pcp.Running{Keys: configs.KeysOf(usual)}, 0},
		{"sites", config(func(c *configs.Config) { c.Site = "east" }), nil, 3},
		{"the key is off", off, nil, 0},
		{"only a pooler", config(func(c *configs.Config) { c.Agent = nil }), nil, 0},
	} {
		if got := SynchronousNotes(c.file, c.running); len(got) != c.want {
			t.Errorf("%s: the notes are %q, want %d", c.name, got, c.want)
		}
	}
}
