package rig

import (
	_ "embed"
	"errors"
	"fmt"
	"path/filepath"
	"time"
)

//go:embed testdata/slow_disk.c
var slowDiskSource string

// preloadSlowDisks compiles the library behind SlowDisk, and makes every server load it.
func (c *Cluster) preloadSlowDisks() error {
	source, library := filepath.Join(c.o.Dir, "slow_disk.c"), filepath.Join(c.o.Dir, "slow_disk.so")
	if err := c.bin.WriteFile(source, slowDiskSource); err != nil {
		return err
	}
	if err := run("gcc", "-O", "-shared", "-fPIC", "-o", library, source, "-ldl"); err != nil {
		return err
	}
	for _, h := range c.Servers() {
		env := []string{"LD_PRELOAD=" + library, "SLOW_DISK_FILE=" + h.slowDiskFile()}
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
	return h.c.bin.WriteFile(h.slowDiskFile(), fmt.Sprintln(write.Microseconds(), replay.Microseconds()))
}
