package pgproc

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// FreeMemory removes the System V shared memory segment of a killed server. Call it before deleting the data
// directory dir. PostgreSQL removes the segment only at its next start in that directory, so the segment
// would otherwise remain until a reboot. It is usually small, but the kernel allows only 4,096 segments, and
// with shared_memory_type = sysv it contains all shared buffers.
func FreeMemory(dir string) {
	content, err := os.ReadFile(filepath.Join(dir, "postmaster.pid"))
	if err != nil {
		return // the server shut down cleanly
	}
	lines := strings.Split(string(content), "\n")
	var pid int32
	var key uint64 // PostgreSQL writes a negative key as an unsigned number
	var id int
	if len(lines) < 7 { // the key is on line 7 (LOCK_FILE_LINE_SHMEM_KEY)
		return
	}
	if _, err := fmt.Sscan(lines[0], &pid); err != nil {
		return
	}
	if _, err := fmt.Sscan(lines[6], &key, &id); err != nil {
		return
	}
	// Check the key and the creator, because in another container or after a reboot the ID may refer to an
	// unrelated segment.
	var segment unix.SysvShmDesc
	if _, err := unix.SysvShmCtl(id, unix.IPC_STAT, &segment); err == nil && segment.Perm.Key == int32(key) && segment.Cpid == pid {
		_, _ = unix.SysvShmCtl(id, unix.IPC_RMID, nil) // fails if another user owns the segment
	}
}
