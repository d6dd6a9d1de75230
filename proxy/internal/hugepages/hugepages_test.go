package hugepages

import (
	"slices"
	"testing"
)

func TestReadOnlyRanges(t *testing.T) {
	const maps = `00400000-01447000 r-xp 00000000 fe:00 99    /opt/my tools/pgproxy
01447000-025c3000 r--p 01047000 fe:00 99    /opt/my tools/pgproxy
025c3000-02610000 r--p 021c3000 fe:00 99    /opt/my tools/pgproxy
02610000-04000000 rw-p 02210000 fe:00 99    /opt/my tools/pgproxy
10000000-20000000 ---p 00000000 00:00 0
20000000-30000000 r--s 00000000 fe:00 98    /var/lib/pgproxy/raft.db
`
	want := []addressRange{{0x400000, 0x1400000}, {0x1600000, 0x2400000}}
	if got := readOnlyRanges(maps, "/opt/my tools/pgproxy"); !slices.Equal(got, want) {
		t.Errorf("readOnlyRanges() = %x, want %x", got, want)
	}
}
