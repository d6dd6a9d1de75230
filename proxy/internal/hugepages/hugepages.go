// Package hugepages maps the running program in huge pages.
//
// A statement runs a few hundred functions that lie on almost as many ordinary pages. If the servers have used the CPU
// since the last statement, each of those pages costs a miss of the TLB.
package hugepages

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// ErrDisabled means that the administrator has switched transparent huge pages off.
var ErrDisabled = errors.New("transparent huge pages are switched off")

// pageSize is the size of a huge page where an ordinary one has 4 KB.
const pageSize = 2 << 20

// MapProgram asks the kernel to map the program's code and constants in huge pages (madvise(2), MADV_COLLAPSE). They stay
// pages of the file, which processes share and the kernel can reclaim. It may block while the kernel reads that file.
func MapProgram() error {
	// MADV_COLLAPSE ignores this setting, but many database hosts have it for a reason.
	mode, err := os.ReadFile("/sys/kernel/mm/transparent_hugepage/enabled")
	if err != nil {
		return err
	}
	if bytes.Contains(mode, []byte("[never]")) {
		return ErrDisabled
	}
	program, err := os.Readlink("/proc/self/exe")
	if err != nil {
		return err
	}
	maps, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		return err
	}
	for _, r := range readOnlyRanges(string(maps), program) {
		if _, _, e := unix.Syscall(unix.SYS_MADVISE, r.from, r.to-r.from, unix.MADV_COLLAPSE); e != 0 {
			return fmt.Errorf("madvise: %w", e)
		}
	}
	return nil
}

type addressRange struct{ from, to uintptr }

// readOnlyRanges returns the whole huge pages within the read-only mappings of a file. maps has the format of
// proc_pid_maps(5).
func readOnlyRanges(maps, file string) (all []addressRange) {
	for line := range strings.Lines(maps) {
		var r addressRange
		var permissions string
		_, err := fmt.Sscanf(line, "%x-%x %s", &r.from, &r.to, &permissions)
		if err != nil || strings.Contains(permissions, "w") || !strings.HasSuffix(line, " "+file+"\n") {
			continue
		}
		r.from, r.to = (r.from+pageSize-1)&^(pageSize-1), r.to&^(pageSize-1)
		if r.from < r.to {
			all = append(all, r)
		}
	}
	return all
}
