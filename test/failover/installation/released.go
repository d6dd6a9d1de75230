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

// LastRelease is the commit of the newest release, whose members must run in one cluster with those of this tree.
const LastRelease = "4f94e6fb"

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
