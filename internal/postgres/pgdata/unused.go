// Package pgdata examines the files of a PostgreSQL data directory.
package pgdata

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
)

// firstUserOID is FirstNormalObjectId in PostgreSQL. Only initdb creates objects with a lower OID.
const firstUserOID = 16384

// maxUnusedSize is the size in bytes above which the databases cannot be those of initdb, which take about 25 MB.
const maxUnusedSize = 200 << 20

var relationFile = regexp.MustCompile(`^\d+`)

// CheckUnused returns an error if the data directory has a tablespace, database or table that initdb has not created.
func CheckUnused(dir string) error {
	if spaces, err := os.ReadDir(filepath.Join(dir, "pg_tblspc")); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	} else if len(spaces) > 0 {
		return errors.New("it has a tablespace")
	}
	databases, _ := fs.Glob(os.DirFS(dir), "base/[0-9]*") // the pattern is valid
	if len(databases) != 3 {
		return fmt.Errorf("it has %d databases, and a new cluster has 3", len(databases))
	}
	var size int64
	for _, database := range databases {
		entries, err := os.ReadDir(filepath.Join(dir, database))
		if err != nil {
			return err
		}
		for _, e := range entries {
			if n, _ := strconv.ParseUint(relationFile.FindString(e.Name()), 10, 64); n >= firstUserOID {
				return fmt.Errorf("it has a table, in the file base/%s/%s", filepath.Base(database), e.Name())
			}
			if info, err := e.Info(); err == nil {
				size += info.Size()
			}
		}
	}
	if size > maxUnusedSize {
		return fmt.Errorf("its databases take %d MB", size>>20)
	}
	return nil
}
