package rig

import (
	"errors"
	"path/filepath"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/slowdisk"
)

// preloadSlowDisks compiles the library behind SlowDisk, and makes every server load it.
func (c *Cluster) preloadSlowDisks() error {
	library := filepath.Join(c.o.Dir, "slow_disk.so")
	if err := slowdisk.Compile(library); err != nil {
		return err
	}
	for _, h := range c.Servers() {
		env := slowdisk.Environment(library, h.slowDiskFile())
		h.Env, h.ServerEnv = append(h.Env, env...), append(h.ServerEnv, env...)
	}
	return c.bin.Own(library)
}

func (h *Host) slowDiskFile() string { return h.dir + ".slow" }

// SlowDisk makes the host's server sleep for each table page that it writes, and for each WAL page that it replays. The
// delays apply at once, and survive a restart or a rebuild. It needs Options.SlowDisks.
func (h *Host) SlowDisk(write, replay time.Duration) error {
	if !h.c.o.SlowDisks {
		return errors.New("slow a disk down: Options.SlowDisks is not set")
	}
	return h.c.bin.WriteFile(h.slowDiskFile(), slowdisk.Delays(write, replay))
}

// SlowStart delays each start of the host's server: pg_ctl sleeps for launch before it starts the postmaster, and the
// server for recovery before it replays any WAL. It ends the delays of SlowDisk, and needs Options.SlowDisks.
func (h *Host) SlowStart(launch, recovery time.Duration) error {
	if !h.c.o.SlowDisks {
		return errors.New("slow a start down: Options.SlowDisks is not set")
	}
	return h.c.bin.WriteFile(h.slowDiskFile(), slowdisk.StartDelays(launch, recovery))
}
