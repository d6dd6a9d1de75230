package drbd

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
)

// A mapping keeps a file system busy after its file has been closed.
func TestMappedFileCountsAsUse(t *testing.T) {
	mount, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	file, err := os.Create(filepath.Join(mount, "library"))
	if err != nil {
		t.Fatal(err)
	}
	mapping, err := syscall.Mmap(int(file.Fd()), 0, 1, syscall.PROT_READ, syscall.MAP_SHARED)
	if file.Close(); err != nil {
		t.Fatal(err)
	}
	if got, want := processesUsing(mount, nil), fmt.Sprintf("(%d)", os.Getpid()); !strings.HasSuffix(got, want) {
		t.Errorf("with the mapping, the users are %q, want this process %s", got, want)
	}
	if err := syscall.Munmap(mapping); err != nil {
		t.Fatal(err)
	}
	if got := processesUsing(mount, nil); got != "" {
		t.Errorf("without the mapping, the users are %q, want none", got)
	}
}

func TestMountsBelow(t *testing.T) {
	const table = `/dev/drbd0 /my\040data xfs rw 0 0
nas:/dumps /my\040data/dumps nfs rw 0 0
/dev/sdb /my\040data2 ext4 rw 0 0
`
	if got, want := mountsBelow(table, "/my data"), []string{"the mount /my data/dumps"}; !slices.Equal(got, want) {
		t.Errorf("mountsBelow returns %q, want %q", got, want)
	}
}
