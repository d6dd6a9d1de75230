// Package version reports the version of the running binary.
package version

import (
	_ "embed"
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
)

// release is the version of this source tree. scripts/version.sh reads the same file.
//
//go:embed VERSION
var release string

// Text returns one line with the version, commit, Go version and platform. linked is the version that was set
// with linker flags, or "" if none was set.
func Text(linked string) string { return line(linked, buildInfo()) }

// buildInfo is cached because a member sends its version with every lease request.
var buildInfo = sync.OnceValue(func() *debug.BuildInfo {
	if info, ok := debug.ReadBuildInfo(); ok {
		return info
	}
	return &debug.BuildInfo{}
})

// Short is like Text, but returns only the version number.
func Short(linked string) string {
	return strings.TrimSuffix(strings.Fields(Text(linked))[1], ",")
}

// line formats the result of Text. The commit is "unknown" if the binary was built outside a Git checkout.
func line(version string, info *debug.BuildInfo) string {
	if version == "" {
		version = strings.TrimSpace(release)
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
