package agent

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

// bootID returns a string that changes with each start of the machine or container. An operator's manual
// shutdown of the server is honored only until the next such start.
func bootID() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	boot := strings.TrimSpace(string(id)) + "/"
	if first := pgproc.Stat(1); first.PID != 0 { // The mount option hidepid hides the process.
		boot += strconv.FormatUint(first.Starttime, 10)
	}
	return boot
}

// stopCause returns the saved reason why the server is stopped. It returns StoppedBeforeAgent if no reason
// has been saved since the last boot.
func (f files) stopCause() plan.StopCause {
	content, _ := os.ReadFile(f.path("stopped"))
	cause, boot, _ := strings.Cut(strings.TrimSpace(string(content)), " ")
	n, err := strconv.Atoi(cause)
	if err != nil || boot != bootID() {
		return plan.StoppedBeforeAgent
	}
	return plan.StopCause(n)
}

func (f files) setStopCause(cause plan.StopCause) error {
	if cause != plan.StoppedByOperator && cause != plan.StoppedFilled {
		return disk.Remove(f.path("stopped"))
	}
	return disk.Write(f.path("stopped"), fmt.Appendf(nil, "%d %s\n", cause, bootID()))
}

// saveStopCause writes the current StopCause to disk if it is StoppedByOperator or StoppedFilled. For any
// other cause, it removes the saved one.
func (a *Agent) saveStopCause() {
	a.stopCauseMu.Lock()
	defer a.stopCauseMu.Unlock()
	if err := a.files.setStopCause(plan.StopCause(a.stopCause.Load())); err != nil {
		a.log.Warn("could not save why the server is stopped; pgproxy may start the server after its own restart", "err", err)
	}
}

// binaryStamp returns the inode, size and modification time of the postgres binary as a string, or "" if the binary
// is not found. A reinstallation of the same package changes only the inode.
func (a *Agent) binaryStamp() string {
	path, err := exec.LookPath(filepath.Join(a.Paths().Bin, "postgres"))
	if err != nil {
		return ""
	}
	var stat syscall.Stat_t
	if syscall.Stat(path, &stat) != nil {
		return ""
	}
	return fmt.Sprint(stat.Ino, stat.Size, stat.Mtim.Nano())
}
