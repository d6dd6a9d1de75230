package watchdog

import (
	"bytes"
	"context"
	"os"
	"path/filepath"

	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
)

const (
	// kernelBootID has a random value that changes with each boot of the host.
	kernelBootID = "/proc/sys/kernel/random/boot_id"
	// votedBootFile, in data_dir, holds the value of kernelBootID with which this member has last voted.
	votedBootFile = "boot_id"
)

// hostBooted reports whether this member has not voted since its host booted. If that is unknown it returns true,
// which can only lengthen the wait for the other members (S11).
func (w *Watchdog) hostBooted() bool {
	current, _ := os.ReadFile(kernelBootID)
	voted, _ := os.ReadFile(filepath.Join(w.deps.DataDir, votedBootFile))
	return len(current) == 0 || !bytes.Equal(current, voted)
}

// recordBoot writes votedBootFile once this member votes. A restart of pgproxy before then still counts as a boot.
func (w *Watchdog) recordBoot(ctx context.Context) {
	select {
	case <-ctx.Done():
		return
	case <-w.peers.voting:
	}
	if w.cfg.standalone() || !w.hostBooted() {
		return
	}
	current, err := os.ReadFile(kernelBootID)
	if err == nil {
		err = atomicfile.Write(filepath.Join(w.deps.DataDir, votedBootFile), current, 0o600)
	}
	if err != nil {
		w.log.Warn("watchdog: cannot record the host's boot, so the next start of pgproxy counts as one", "err", err)
	}
}
