package lab

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
)

// NewestPatroni returns the path of the Patroni from Debian's unstable release. The first call unpacks it into
// bin/patroni below root, the top directory of the source. The user postgres must be able to read that directory.
func NewestPatroni(ctx context.Context, root string) (string, error) {
	dir := filepath.Join(root, "bin/patroni")
	if out, err := exec.CommandContext(ctx, filepath.Join(root, "scripts/newest-patroni.sh"), dir).CombinedOutput(); err != nil {
		return "", fmt.Errorf("unpack the newest Patroni: %w\n%s", err, out)
	}
	return filepath.Abs(filepath.Join(dir, "bin/patroni"))
}
