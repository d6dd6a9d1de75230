package installation

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/pgproxy/pgproxy/internal/testing/build"
)

// Released lists the commits that count as releases, newest first. Every later release must be able to read
// their stored state and to run in one cluster with their members. docs/upgrades.md gives their numbers.
var Released = []string{"23eb097f", "e27c3eeb", "ddae22a9", "6cbb44bb", "3513649a", "ef1248a9", "3a60d9f2", "fc834ec"}

// BuildReleased builds pgproxy from the given commit of this repository and returns the binary's path.
func BuildReleased(ctx context.Context, dir, commit string) (string, error) {
	top, err := exec.CommandContext(ctx, "git", "rev-parse", "--show-toplevel").Output()
	if err != nil {
		return "", fmt.Errorf("build the released version: find the repository: %w", err)
	}
	dir = filepath.Join(dir, commit)
	if err := os.Mkdir(dir, 0o755); err != nil {
		return "", fmt.Errorf("build the released version: %w", err)
	}
	archive := filepath.Join(dir, "source.tar")
	for _, args := range [][]string{
		{"git", "-C", strings.TrimSpace(string(top)), "archive", "-o", archive, commit},
		{"tar", "-xf", archive, "-C", dir},
	} {
		if out, err := exec.CommandContext(ctx, args[0], args[1:]...).CombinedOutput(); err != nil {
			return "", fmt.Errorf("build the released version: %s: %w\n%s", args[0], err, out)
		}
	}
	// A race in a released version cannot be fixed, so the binary has no race detector.
	return build.Program(ctx, dir, "pgproxy", build.Options{Static: true, Tree: dir, Flags: []string{"-trimpath"}})
}
