package setup

import (
	"errors"
	"io/fs"
	"os"

	"github.com/pgproxy/pgproxy/configs"
)

// forgetShared removes the copy of the shared configuration that outlives data_dir. The member would otherwise bring
// it into its next cluster.
func forgetShared(dataDir string) error {
	_, outside := configs.SharedCopies(dataDir)
	if err := os.Remove(outside); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
