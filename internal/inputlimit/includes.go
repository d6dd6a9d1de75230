package inputlimit

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
)

// Limits on a file together with those that it includes. A file counts each time it is included.
const (
	maxDepth = 10 // as in PostgreSQL, pgpool-II and PgBouncer
	maxFiles = 100_000
	maxBytes = 16 << 20
)

// Includes tracks the files that one file includes, directly or not. A depth limit alone does not limit the work, so the
// caller must stop at the first error. The zero value is ready to use.
type Includes struct {
	open         []string // the files that are being read, outermost first
	files, bytes int
}

// Enter records that reading of a file begins. Unless it fails, the caller calls Leave at the end of the file.
func (in *Includes) Enter(path string, size int) error {
	path = filepath.Clean(path)
	switch {
	case slices.Contains(in.open, path):
		return errors.New("files include each other in a loop")
	case len(in.open) > maxDepth:
		return fmt.Errorf("files include each other more than %d deep", maxDepth)
	}
	if err := in.Count(1, size); err != nil {
		return err
	}
	in.open = append(in.open, path)
	return nil
}

// Leave records the end of the file that was entered last.
func (in *Includes) Leave() { in.open = in.open[:len(in.open)-1] }

// Count records work outside Enter, such as the entries of a directory.
func (in *Includes) Count(files, bytes int) error {
	in.files, in.bytes = in.files+files, in.bytes+bytes
	switch {
	case in.files > maxFiles:
		return fmt.Errorf("more than %d files are included", maxFiles)
	case in.bytes > maxBytes:
		return fmt.Errorf("the files are longer than %d bytes in all", maxBytes)
	}
	return nil
}
