package pgwal

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestReachAt(t *testing.T) {
	const size = 4 * PageSize
	type segment struct {
		timeline      uint32
		number, holds uint64 // A recycled segment holds the pages of another number.
		left          uint32 // in the header of each page; 0 for a switch on the first page
	}
	const fork = 5*size + 100
	for _, tt := range []struct {
		name     string
		files    []segment
		replayed cluster.LSN
		want     Reach
		timeline uint32 // of the missing file
	}{
		{"the next segment is missing", []segment{{1, 2, 2, 0}}, 3 * size, Reach{1, false, 3 * size, 3 * size}, 1},
		{"the next segment is recycled", []segment{{1, 2, 2, 0}, {1, 3, 1, size}}, 3 * size, Reach{1, false, 3 * size, 3 * size}, 1},
		{"a record spans segments", []segment{{1, 2, 2, size}, {1, 3, 3, size}}, 2*size + 64, Reach{1, false, 2*size + 64, 4 * size}, 1},
		{"a record is damaged", []segment{{1, 2, 2, 8}, {1, 3, 3, 8}}, 2*size + 64, Reach{1, false, 2*size + 64, 2*size + PageSize}, 1},
		{"the new timeline is missing", []segment{{1, 4, 4, 0}}, 5 * size, Reach{1, false, 5 * size, 5 * size}, 3},
		{"the old timeline ends at the fork", []segment{{1, 5, 5, 0}}, fork, Reach{1, false, fork, fork}, 3},
		{"the old timeline continues", []segment{{1, 5, 5, 0}, {1, 6, 6, 0}}, 7 * size, Reach{1, true, fork, fork}, 3},
		{"both timelines exist", []segment{{1, 5, 5, 0}, {3, 5, 5, 0}}, 6 * size, Reach{3, false, 6 * size, 6 * size}, 3},
	} {
		r := Recovery{DataDir: t.TempDir(), Segment: size, Timeline: 3, History: []cluster.Fork{{Timeline: 1, End: fork}}}
		for _, f := range tt.files {
			content, path := make([]byte, size), filepath.Join(r.DataDir, "pg_wal", FileName(f.timeline, f.number, size))
			for at := uint64(0); at == 0 || at < size && f.left > 0; at += PageSize {
				binary.NativeEndian.PutUint64(content[at+8:], f.holds*size+at)
				binary.NativeEndian.PutUint32(content[at+16:], f.left)
			}
			if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, content, 0o600)); err != nil {
				t.Fatal(err)
			}
		}
		got := r.ReachAt(tt.replayed)
		if file := FileName(tt.timeline, uint64(tt.want.Lacks)/size, size); got != tt.want || r.File(got.Lacks) != file {
			t.Errorf("%s: the reach is %+v before %s, want %+v before %s", tt.name, got, r.File(got.Lacks), tt.want, file)
		}
	}
}
