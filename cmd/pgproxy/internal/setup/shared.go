package setup

import (
	"errors"
	"io/fs"
	"os"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
)

// failoverInEffect returns the section failover of a configuration file, with the shared values laid over it.
func failoverInEffect(path string) (failover.Config, error) {
	cfg, err := readOwnConfig(path)
	if err != nil {
		return failover.Config{}, err
	}
	shared, err := member.SharedValues(cfg)
	if err != nil {
		return failover.Config{}, err
	}
	f := configs.ParseShared(path, []byte(readText(path)), configs.WithoutClientKeys(shared))
	if len(f.Faults) > 0 {
		return failover.Config{}, f.Faults
	}
	return f.Config.Failover, nil
}

// forgetShared removes the copy of the shared configuration that outlives data_dir. The member would otherwise bring
// it into its next cluster.
func forgetShared(dataDir string) error {
	_, outside := configs.SharedCopies(dataDir)
	if err := os.Remove(outside); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
