// Package counters saves the coverage counters of the binaries that make cover builds. They import it under the
// build tag cover.
//
// Go writes the counters only when a program exits, and only if GOCOVERDIR is set. But tests kill members, and systemd
// and sudo clear the environment. So the linker sets the directory, and a member saves its counters while it runs.
package counters

import (
	"os"
	"path/filepath"
	"runtime/coverage"
	"time"
)

// interval is the time of which a killed process can lose the counts.
const interval = 500 * time.Millisecond

// directory is set by the linker.
var directory string

// init runs before package main is initialized, which is when Go reads GOCOVERDIR.
func init() {
	if _, err := os.Stat(directory); err != nil {
		// A virtual machine or a container is not measured. Without the variable, Go would print a warning.
		os.Setenv("GOCOVERDIR", os.TempDir())
		return
	}
	os.Setenv("GOCOVERDIR", directory)
	go func() {
		name := ""
		for range time.Tick(interval) {
			name = save(name)
		}
	}()
}

// save replaces the file with this name by the current counters, and returns its name. If name is empty, Go chooses
// it. Errors are left to the next call, because tests exhaust the file descriptors and compare standard error.
func save(name string) string {
	fresh, err := os.MkdirTemp(directory, "new-")
	if err != nil {
		return name
	}
	defer os.RemoveAll(fresh)
	if coverage.WriteCountersDir(fresh) != nil {
		return name
	}
	written, _ := os.ReadDir(fresh)
	for _, file := range written {
		if name == "" {
			name = file.Name()
		}
		_ = os.Rename(filepath.Join(fresh, file.Name()), filepath.Join(directory, name))
	}
	return name
}
