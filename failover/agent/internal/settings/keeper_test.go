package settings

import (
	"errors"
	"log/slog"
	"maps"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestUnsetKeepsRequirement checks that the agent does not remove an entry that pgproxy init may have written.
func TestUnsetKeepsRequirement(t *testing.T) {
	k := Keeper{deps: Deps{AutoConf: new(autoconf.File)}, record: record{Own: autoconf.Entries{}, Applied: autoconf.Entries{}, Started: autoconf.Entries{}}}
	file := autoconf.Entries{"wal_log_hints": autoconf.Value("on"), "work_mem": autoconf.Value("9MB")}
	k.observe(&cluster.Shared{Values: map[string]string{"postgresql.wal_log_hints": "on", "postgresql.work_mem": "9MB"}}, file)
	if got, want := k.observe(new(cluster.Shared), file), (autoconf.Entries{"work_mem": {}}); !maps.Equal(got, want) {
		t.Errorf("after config unset, the changes are %v, want %v", got, want)
	}
}

func TestRejectionIsListedOnce(t *testing.T) {
	k := New(Deps{Log: slog.New(slog.DiscardHandler)})
	for range 2 {
		k.reject(nil, autoconf.Entries{"shared_buffers": autoconf.Value("1TB")}, cluster.RejectedStart, errors.New("out of memory"))
	}
	if len(k.record.Rejected) != 1 {
		t.Errorf("the rejections are %v, want one", k.record.Rejected)
	}
}

// TestObserveMovedDisk checks that the agent can undo a value that the agent of the other DRBD host has written.
func TestObserveMovedDisk(t *testing.T) {
	before, now := autoconf.Value("1GB"), autoconf.Value("64GB")
	k := Keeper{deps: Deps{AutoConf: new(autoconf.File)}, record: record{Own: autoconf.Entries{"shared_buffers": {}}, Applied: autoconf.Entries{"shared_buffers": before}, Started: autoconf.Entries{}}}
	k.observe(&cluster.Shared{Values: map[string]string{"postgresql.shared_buffers": now.Value}}, autoconf.Entries{"shared_buffers": now})
	if got := k.record.Started["shared_buffers"]; got != before {
		t.Errorf("the value to fall back to is %v, want %v", got, before)
	}
}
