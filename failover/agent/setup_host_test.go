package agent

import (
	"os"
	"path/filepath"
	"testing"
)

func TestCheckFounder(t *testing.T) {
	for _, c := range []struct {
		paths, listed []string
		want          bool
	}{
		{[]string{"pg_replslot/pgproxy_h1", "pg_replslot/barman"}, []string{"h1"}, true},
		{[]string{"pg_replslot/pgproxy_h2"}, []string{"h1"}, false},
		{[]string{"pg_replslot/pgproxy_h2", "standby.signal"}, []string{"h1", "h2"}, true},
		{[]string{"pg_replslot", "standby.signal"}, []string{"h1"}, false},
		{nil, []string{"h1"}, false},
	} {
		dir := t.TempDir()
		for _, path := range c.paths {
			if err := os.MkdirAll(filepath.Join(dir, path), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		if err := CheckFounder(dir, c.listed); (err == nil) != c.want {
			t.Errorf("CheckFounder(%v, %v) = %v, want success: %t", c.paths, c.listed, err, c.want)
		}
	}
}
