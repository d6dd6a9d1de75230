package setup

import (
	"cmp"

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
	shared, err := sharedValues(cfg)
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
	return controller(outside).remove(outside)
}

// sharedValues returns the values in this host's copies of the shared configuration.
func sharedValues(cfg *configs.Config) (map[string]string, error) {
	inside, outside := configs.SharedCopies(cfg.DataDir)
	return callAs(cmp.Or(controller(inside), controller(outside)), member.SharedValues, cfg)
}
