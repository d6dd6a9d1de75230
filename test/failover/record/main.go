// Command record runs a cluster of a released version, and stores its members' files for package recorded. The file
// README.md next to the recordings describes the steps. The command needs root, and runs in the repository's root.
//
//	go run ./test/failover/record LEVEL COMMIT
package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/build"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

func main() { installation.Main("record", run) }

func run(ctx context.Context) (err error) {
	if len(os.Args) != 3 {
		return errors.New("usage: record LEVEL COMMIT")
	}
	level, err := strconv.Atoi(os.Args[1])
	if err != nil {
		return fmt.Errorf("read the format level: %w", err)
	}
	target := fmt.Sprintf("internal/testing/recorded/testdata/level%d.tar.gz", level)
	if _, err := os.Stat(target); err == nil {
		return fmt.Errorf("%s exists, and a recording is never replaced", target)
	}
	dir, err := os.MkdirTemp("", "pgproxy-record-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	programs, err := buildRelease(ctx, dir, os.Args[2])
	if err != nil {
		return err
	}
	options := rig.Options{Servers: 3, Archive: true}
	if level >= cluster.Release100 {
		options.Sections = "failover: {synchronous: on}\n"
	}
	in, err := installation.Start(ctx, programs, options)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, in.Close()) }()
	if err := operate(ctx, in.Cluster, level); err != nil {
		return fmt.Errorf("%w\n%s", err, in.Report(ctx, 30))
	}
	return store(ctx, in.Cluster, level, target)
}

// snapshotMarker is the suffix of a file next to data_dir. A member that starts while this file exists takes a
// snapshot after each entry.
const snapshotMarker = ".snapshots"

// buildRelease builds the programs of a commit in dir. Its only change to the sources adds snapshotMarker, because a
// member otherwise takes its first snapshot after 2,048 entries and several minutes.
func buildRelease(ctx context.Context, dir, commit string) (p installation.Programs, err error) {
	const (
		limits = "\tc.SnapshotThreshold, c.TrailingLogs = 2048, 1024\n"
		lower  = "\tif _, err := os.Stat(w.deps.DataDir + \"" + snapshotMarker + "\"); err == nil {\n" +
			"\t\tc.SnapshotThreshold, c.TrailingLogs, c.SnapshotInterval = 1, 8, 100*time.Millisecond\n\t}\n"
	)
	archive, file := filepath.Join(dir, "source.tar"), filepath.Join(dir, "watchdog", "node.go")
	if err := errors.Join(command(ctx, "git", "archive", "-o", archive, commit), command(ctx, "tar", "-xf", archive, "-C", dir)); err != nil {
		return p, err
	}
	source, err := os.ReadFile(file)
	if err != nil {
		return p, err
	}
	if !bytes.Contains(source, []byte(limits)) {
		return p, fmt.Errorf("watchdog/node.go of %s lacks the line %q; adapt buildRelease", commit, limits)
	}
	if err := os.WriteFile(file, bytes.Replace(source, []byte(limits), []byte(limits+lower), 1), 0o644); err != nil {
		return p, err
	}
	options := build.Options{Static: true, Tree: dir, Flags: []string{"-trimpath"}}
	if p.Proxy, err = build.Program(ctx, dir, "pgproxy", options); err == nil {
		p.PCP, err = build.Program(ctx, dir, "pgproxy-pcp", options)
	}
	return p, err
}

func command(ctx context.Context, name string, args ...string) error {
	if out, err := exec.CommandContext(ctx, name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("run %s: %w\n%s", name, err, out)
	}
	return nil
}
