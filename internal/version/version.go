// Package version tells which build of the program runs.
package version

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
)

// Text says which program this is in one line. linked is the version that the linker has set; empty
// in other builds.
func Text(linked string) string { return line(linked, buildInfo()) }

// buildInfo is parsed once: a member tells its version with each request for a lease.
var buildInfo = sync.OnceValue(func() *debug.BuildInfo {
	if info, ok := debug.ReadBuildInfo(); ok {
		return info
	}
	return &debug.BuildInfo{}
})

// Short returns the version alone.
func Short(linked string) string {
	return strings.TrimSuffix(strings.Fields(Text(linked))[1], ",")
}

// line says what is known: a build outside of a clone has no commit.
func line(version string, info *debug.BuildInfo) string {
	if version == "" {
		version = info.Main.Version
	}
	if version == "" {
		version = "(devel)"
	}
	commit := "unknown"
	modified := ""
	for _, s := range info.Settings {
		switch {
		case s.Key == "vcs.revision":
			commit = s.Value
		case s.Key == "vcs.modified" && s.Value == "true":
			modified = " (modified)"
		}
	}
	return fmt.Sprintf("pgproxy %s, commit %s%s, %s %s/%s",
		version, commit, modified, runtime.Version(), runtime.GOOS, runtime.GOARCH)
}
