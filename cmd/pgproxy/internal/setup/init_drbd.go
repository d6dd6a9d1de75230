package setup

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
)

// drbdMajor begins the device number of every DRBD device (Linux, Documentation/admin-guide/devices.txt).
const drbdMajor = "147:"

// checkNotOnDRBD returns an error if a data directory is on a DRBD device. init would set up streaming replication, and
// nothing would promote or mount the disk.
func checkNotOnDRBD(dataDirectory string) error {
	var info unix.Stat_t
	// checkOwnPrimary reports a missing directory.
	if unix.Stat(dataDirectory, &info) == nil && isOnDRBD(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(info.Dev), unix.Minor(info.Dev))) {
		return fmt.Errorf("%s is on a DRBD disk, which pgproxy init does not set up; follow drbd.md", dataDirectory)
	}
	return nil
}

// isOnDRBD reports whether a block device in sysfs is a DRBD device, or is built on one, as a logical volume can be.
func isOnDRBD(device string) bool {
	return strings.HasPrefix(hostfs.ReadText(filepath.Join(device, "dev")), drbdMajor) || slices.ContainsFunc(hostfs.Glob(device, "slaves/*"), isOnDRBD)
}
