package pgproc

import (
	"golang.org/x/sys/unix"
)

// FreeMemory removes the System V shared memory segment of a killed server. Call it before deleting the data
// directory dir. PostgreSQL removes the segment only at its next start in that directory, so the segment
// would otherwise remain until a reboot. It is usually small, but the kernel allows only 4,096 segments, and
// with shared_memory_type = sysv it contains all shared buffers.
func FreeMemory(dir string) {
	l, err := ReadLockFile(PIDFile(dir))
	if err != nil || l.memoryKey == 0 {
		return // the server shut down cleanly, or had no segment yet
	}
	// Check the key and the creator, because in another container or after a reboot the ID may refer to an
	// unrelated segment.
	var segment unix.SysvShmDesc
	if _, err := unix.SysvShmCtl(l.memoryID, unix.IPC_STAT, &segment); err == nil && segment.Perm.Key == int32(l.memoryKey) && int(segment.Cpid) == l.PID {
		_, _ = unix.SysvShmCtl(l.memoryID, unix.IPC_RMID, nil) // fails if another user owns the segment
	}
}
