package agent

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// maxDictionaries limits the size of cluster.Local.Dictionaries, because a report is sent four times a second.
const maxDictionaries = 200

// dictionaryFiles computes the checksums of text search files. It reads a file again only if that has changed.
type dictionaryFiles struct {
	mu struct {
		sync.Mutex
		known map[string]dictionaryFile // by path
	}
}

type dictionaryFile struct {
	info fs.FileInfo
	sum  string
}

// checksums returns the value of cluster.Local.Dictionaries for the given files. It leaves out a file that it cannot read.
func (d *dictionaryFiles) checksums(paths []string) cluster.Values {
	d.mu.Lock()
	before := d.mu.known
	d.mu.Unlock()
	known, all := make(map[string]dictionaryFile), make(cluster.Values)
	for _, path := range paths[:min(len(paths), maxDictionaries)] {
		switch f, err := before[path].renewed(path); {
		case err == nil:
			known[path], all[filepath.Base(path)] = f, f.sum
		case errors.Is(err, fs.ErrNotExist):
			all[filepath.Base(path)] = cluster.FileMissing
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.known = known
	return all
}

// renewed returns f if it still describes the file at path. Otherwise it reads the file.
func (f dictionaryFile) renewed(path string) (dictionaryFile, error) {
	info, err := os.Stat(path)
	if err != nil || f.info != nil && os.SameFile(f.info, info) && f.info.Size() == info.Size() && f.info.ModTime().Equal(info.ModTime()) {
		return f, err
	}
	file, err := os.Open(path)
	if err != nil {
		return f, err
	}
	defer file.Close()
	sum := sha256.New()
	_, err = io.Copy(sum, file)
	return dictionaryFile{info, fmt.Sprintf("%x", sum.Sum(nil)[:4])}, err
}
