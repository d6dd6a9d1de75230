package member

import (
	"maps"
	"os"
	"testing"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/recorded"
	"github.com/pgproxy/pgproxy/watchdog"
)

// TestRecordedSharedCopies checks that a member accepts each release's copy of the shared configuration, both the one in
// data_dir and the one next to it.
func TestRecordedSharedCopies(t *testing.T) {
	recorded.ForEach(t, func(t *testing.T, c recorded.Cluster) {
		wantRevision, want := uint64(1), map[string]string{"pool.size": "7", "postgresql.work_mem": "9MB"}
		if c.Level < cluster.Release110 {
			wantRevision, want = 0, nil
		}
		inside, _ := configs.SharedCopies(c.DataDir("h1"))
		_, outside := configs.SharedCopies(c.DataDir("h2"))
		for name, lost := range map[string]string{"h1": inside, "h2": outside} {
			if err := os.RemoveAll(lost); err != nil {
				t.Fatal(err)
			}
			doc, err := readSharedCopy(&configs.Config{DataDir: c.DataDir(name), Watchdog: &watchdog.Config{SecretFile: c.SecretFile()}})
			if revision, got := doc.Current(); revision != wantRevision || !maps.Equal(got, want) || err != nil {
				t.Errorf("%s has revision %d with %v (error: %v), want revision %d with %v", name, revision, got, err, wantRevision, want)
			}
		}
	})
}
