package agent

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// bootID is another one after each start of the machine, or of the container, which ends all that an operator has ordered by hand.
func bootID() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	first, _ := os.ReadFile("/proc/1/stat")
	_, rest, _ := strings.Cut(string(first), ") ")
	words := append(strings.Fields(rest), make([]string, 20)...)
	return strings.TrimSpace(string(id)) + "/" + words[19] // starttime (proc_pid_stat(5))
}

// stopped returns why the server does not run, if it does not, as far as an agent of this boot knew.
func (f files) stopCause() StopCause {
	content, _ := os.ReadFile(f.path("stopped"))
	cause, boot, _ := strings.Cut(strings.TrimSpace(string(content)), " ")
	n, err := strconv.Atoi(cause)
	if err != nil || boot != bootID() {
		return StoppedBeforeAgent
	}
	return StopCause(n)
}

func (f files) setStopCause(cause StopCause) error {
	if cause != StoppedByOperator && cause != StoppedFilled {
		return remove(f.path("stopped"))
	}
	return writeFile(f.path("stopped"), fmt.Appendf(nil, "%d %s\n", cause, bootID()))
}

// noteStopped writes down why the server does not run.
func (a *Agent) saveStopCause() {
	a.stopCauseMu.Lock()
	defer a.stopCauseMu.Unlock()
	if err := a.files.setStopCause(StopCause(a.stopCause.Load())); err != nil {
		a.log.Warn("why the server does not run is forgotten when pgproxy is restarted", "err", err)
	}
}

// program returns what stands for the file of the server's program; "" it cannot be seen.
func (a *Agent) binaryStamp() string {
	path, err := exec.LookPath(filepath.Join(a.cfg.BinDirectory, "postgres"))
	if err != nil {
		return ""
	}
	info, err := os.Stat(path)
	if err != nil {
		return ""
	}
	return fmt.Sprint(info.Size(), info.ModTime().UnixNano())
}

// packageManagers are the names of processes that replace programs. They stop a server before, and may not start it again.
var packageManagers = []string{"apt", "apt-get", "aptitude", "dpkg", "unattended-upgr", "dnf", "yum", "rpm", "zypper"}

// installs reports whether one of them is at work.
func packageManagerRunning() bool {
	processes, _ := filepath.Glob("/proc/[0-9]*")
	return slices.ContainsFunc(processes, isPackageManager)
}

// isPackageManager looks at a process's directory in /proc. The kernel truncates the name of unattended-upgrade-shutdown, which
// runs all the time and installs nothing, to that of unattended-upgrade.
func isPackageManager(process string) bool {
	name, _ := os.ReadFile(filepath.Join(process, "comm")) // it may have ended
	if !slices.Contains(packageManagers, strings.TrimSpace(string(name))) {
		return false
	}
	command, _ := os.ReadFile(filepath.Join(process, "cmdline"))
	return len(command) > 0 && !strings.Contains(string(command), "unattended-upgrade-shutdown") // a zombie has none
}
