// Package build compiles the binaries that tests and measurements run.
//
// A test with the race detector gets binaries with the race detector. Such a binary writes a report to standard
// error as soon as it finds a race, and continues. A rig must therefore pass each log to [Raced], because a process
// that is killed has no exit status that could show the race.
package build

import (
	"bytes"
	"context"
	"debug/buildinfo"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
)

const (
	// Variable is the environment variable that names an existing pgproxy binary. Program returns that binary, or
	// the requested one in the same directory, instead of building it.
	Variable = "PGPROXY_TEST_BINARY"
	// RaceOptions is an entry for the environment of a binary. Without it, the race detector sleeps for a second at
	// each exit.
	RaceOptions = "GORACE=atexit_sleep_ms=0"
)

// Options describes a binary that differs from the usual one. Variable does not apply if Tree or Flags is set.
type Options struct {
	Static bool     // leaves out the race detector, which needs the C library
	Tree   string   // directory with the sources of another version
	Flags  []string // additional flags of go build
}

// Program builds the command cmd/name into dir and returns the path of the binary. The binary has the race detector
// if the caller has it. Otherwise it is built without cgo, as in a release.
func Program(ctx context.Context, dir, name string, o Options) (string, error) {
	race := raceEnabled && !o.Static
	if o.Tree == "" && o.Flags == nil {
		if path, err := existing(name, race); path != "" || err != nil {
			return path, err
		}
	}
	path := filepath.Join(dir, name)
	args, cgo := append([]string{"build", "-o", path}, o.Flags...), "CGO_ENABLED=0"
	if race {
		args, cgo = append(args, "-race"), "CGO_ENABLED=1"
	}
	cmd := exec.CommandContext(ctx, "go", append(args, "github.com/pgproxy/pgproxy/cmd/"+name)...)
	cmd.Dir = o.Tree
	cmd.Env = append(cmd.Environ(), cgo)
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w\n%s", name, err, out)
	}
	return path, nil
}

// existing returns the path of the binary that Variable provides for name, or "" if it provides none. If race is
// true, that binary must have the race detector.
func existing(name string, race bool) (string, error) {
	path := os.Getenv(Variable)
	if path == "" {
		return "", nil
	}
	if name != "pgproxy" {
		path = filepath.Join(filepath.Dir(path), name)
		if _, err := os.Stat(path); errors.Is(err, os.ErrNotExist) {
			return "", nil
		}
	}
	if !race {
		return path, nil
	}
	info, err := buildinfo.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("read the binary of %s: %w", Variable, err)
	}
	if !slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		return "", fmt.Errorf("the test has the race detector, but %s does not; unset %s, or build the binary with -race", path, Variable)
	}
	return path, nil
}

// Raced returns an error with the first report of the race detector in a log file, or nil if there is none. A
// missing file means that the binary never ran.
func Raced(log string) error {
	content, err := os.ReadFile(log)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("read log file: %w", err)
	}
	_, report, found := bytes.Cut(content, []byte("WARNING: DATA RACE\n"))
	if !found {
		return nil
	}
	report, _, _ = bytes.Cut(report, []byte("=================="))
	return fmt.Errorf("%s reports a data race:\n%s", log, report)
}
