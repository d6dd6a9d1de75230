package inputlimit

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
)

// These limits apply to a file together with all files that it includes. A file counts each time it is
// included.
const (
	maxDepth = 10 // nesting depth, as in PostgreSQL, pgpool-II and PgBouncer
	maxFiles = 100_000
	maxBytes = 16 << 20
)

// Includes tracks the files that one file includes, directly or indirectly. The caller must stop at the first
// error, because the depth limit alone does not limit the total work. The zero value is ready to use.
type Includes struct {
	open         []string // the files that are being read, outermost first
	files, bytes int
}

// Enter records that the caller starts to read a file. It returns an error for an include loop or an exceeded
// limit. Otherwise, the caller must call Leave at the end of the file.
func (in *Includes) Enter(path string, size int) error {
	path = filepath.Clean(path)
	switch {
	case slices.Contains(in.open, path):
		return errors.New("files include each other in a loop")
	case len(in.open) > maxDepth:
		return fmt.Errorf("included files are nested more than %d levels deep", maxDepth)
	}
	if err := in.Count(1, size); err != nil {
		return err
	}
	in.open = append(in.open, path)
	return nil
}

// Leave records that the caller has finished the most recently entered file.
func (in *Includes) Leave() { in.open = in.open[:len(in.open)-1] }

// Count adds files and bytes to the totals, and returns an error if they exceed the limits. Callers use it
// for work that Enter does not cover, such as listing a directory.
func (in *Includes) Count(files, bytes int) error {
	in.files, in.bytes = in.files+files, in.bytes+bytes
	switch {
	case in.files > maxFiles:
		return fmt.Errorf("more than %d files are included", maxFiles)
	case in.bytes > maxBytes:
		return fmt.Errorf("the file and its included files exceed %d bytes in total", maxBytes)
	}
	return nil
}
