// Package recorded provides the files that the members of each release have left in data_dir. The file
// testdata/README.md describes their contents, and test/failover/record writes them.
package recorded

import (
	"archive/tar"
	"compress/gzip"
	"embed"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

// archives is embedded, because the agent's tests run as a user who may have no access to the repository.
//
//go:embed testdata/level*.tar.gz
var archives embed.FS

// A Cluster is an unpacked recording of the members h1, h2 and h3. A test may change its files.
type Cluster struct {
	Level int    // format level of the release
	State []byte // the last cluster state, as the release has computed and encoded it
	dir   string
}

// DataDir returns the data_dir of a member.
func (c Cluster) DataDir(member string) string { return filepath.Join(c.dir, member, "pgproxy") }

// SecretFile returns the members' watchdog.secret_file.
func (c Cluster) SecretFile() string { return filepath.Join(c.dir, "h1.secret") }

// ForEach runs test as a subtest for each released format level.
func ForEach(t *testing.T, test func(*testing.T, Cluster)) {
	names, err := fs.Glob(archives, "testdata/*")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		var c Cluster
		if _, err := fmt.Sscanf(name, "testdata/level%d.tar.gz", &c.Level); err != nil {
			t.Fatalf("read the level from the name %s: %v", name, err)
		}
		t.Run(fmt.Sprint("level", c.Level), func(t *testing.T) {
			c.dir = t.TempDir()
			err := unpack(name, c.dir)
			if err == nil {
				c.State, err = os.ReadFile(filepath.Join(c.dir, "state.json"))
			}
			if err != nil {
				t.Fatalf("unpack %s: %v", name, err)
			}
			test(t, c)
		})
	}
}

// unpack writes the files and directories of an archive into dir, with their recorded permissions.
func unpack(name, dir string) error {
	packed, err := archives.Open(name)
	if err != nil {
		return err
	}
	defer packed.Close()
	unpacked, err := gzip.NewReader(packed)
	if err != nil {
		return err
	}
	for files := tar.NewReader(unpacked); ; {
		header, err := files.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		path, mode := filepath.Join(dir, header.Name), header.FileInfo().Mode()
		if mode.IsDir() {
			err = os.MkdirAll(path, mode.Perm())
		} else {
			content, readErr := io.ReadAll(files)
			err = errors.Join(readErr, os.WriteFile(path, content, mode.Perm()))
		}
		if err != nil {
			return err
		}
	}
}
