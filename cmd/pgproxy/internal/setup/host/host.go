package host

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
)

// These are the paths that the packages and the systemd unit use.
const (
	ConfigDirectory         = "/etc/pgproxy"
	ConfigFile              = ConfigDirectory + "/pgproxy.yaml"
	ClientRulesFile         = ConfigDirectory + "/hba.conf"
	SecretFile              = ConfigDirectory + "/secret"
	CASecretFile            = ConfigDirectory + "/ca.secret"
	MonitorPasswordFile     = ConfigDirectory + "/monitor.password"
	ReplicationPasswordFile = ConfigDirectory + "/repl.password"
	StateDirectory          = "/var/lib/pgproxy"
	OperatorSocket          = "/run/pgproxy/pcp.sock"

	lockFile = "/run/pgproxy-setup.lock"
)

// checkHost returns an error unless the process runs as root on a host with systemd.
func checkHost() error {
	if os.Geteuid() != 0 {
		return errors.New("this command must run as root; use sudo")
	}
	if !hostfs.Exists("/run/systemd/system") {
		return errors.New(`this command needs systemd; see installation-by-hand.md`)
	}
	return nil
}

// Lock calls checkHost, and keeps a second init, join, form, leave or restore from running at the same time. Call it before
// inspecting the host. The lock also ends with the process.
//
// Lock also sets the umask, because the service must be able to read what these commands and their programs create.
func Lock() (unlock func(), err error) {
	if err := checkHost(); err != nil {
		return nil, err
	}
	syscall.Umask(0o022)
	f, err := os.OpenFile(lockFile, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		f.Close()
		return nil, fmt.Errorf("another pgproxy init, join, form, leave or restore is running on this host: lock %s: %w", lockFile, err)
	}
	return func() { f.Close() }, nil
}

// Systemctl runs systemctl and returns its output.
func Systemctl(ctx context.Context, args ...string) (string, error) {
	return hostfs.Execute(exec.CommandContext(ctx, "systemctl", args...))
}

// unitProperty returns a property of a systemd unit, or "" if the unit is unknown.
func unitProperty(ctx context.Context, unit, name string) string {
	value, _ := Systemctl(ctx, "show", "--property="+name, "--value", unit)
	return value
}
