package host

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
	"github.com/pgproxy/pgproxy/proxy"
)

// ParseConfig parses a configuration file of this host, which may be that of a standalone pgproxy.
func ParseConfig(path string) (*configs.Config, error) {
	text, err := hostfs.CallAs(hostfs.Controller(path), os.ReadFile, path)
	if err != nil {
		return nil, err
	}
	f := configs.Parse(path, text)
	if len(f.Faults) > 0 {
		return nil, f.Faults
	}
	return f.Config, nil
}

// ReadConfig parses a configuration file of this host's member.
func ReadConfig(path string) (*configs.Config, error) {
	cfg, err := ParseConfig(path)
	if err != nil {
		return nil, err
	}
	if cfg.Member() == nil {
		return nil, fmt.Errorf("%s describes a standalone pgproxy, which belongs to no cluster", path)
	}
	planner := hostfs.Controller(filepath.Join(pgupgrade.Directory(cfg.DataDir), "*"))
	return cfg, planner.As(func() error { member.UseUpgradedPaths(cfg); return nil })
}

// OwnBackend returns the entry of this host's server in backends, or a zero value.
func OwnBackend(cfg *configs.Config) proxy.BackendConfig {
	if i := slices.IndexFunc(cfg.Backends, func(b proxy.BackendConfig) bool { return b.Agent == cfg.Name }); i >= 0 && cfg.Agent != nil {
		return cfg.Backends[i]
	}
	return proxy.BackendConfig{}
}

// FailoverInEffect returns the section failover of a configuration file, with the shared values laid over it.
func FailoverInEffect(path string) (failover.Config, error) {
	cfg, err := ReadConfig(path)
	if err != nil {
		return failover.Config{}, err
	}
	shared, err := SharedValues(cfg)
	if err != nil {
		return failover.Config{}, err
	}
	f := configs.ParseShared(path, []byte(hostfs.ReadText(path)), configs.WithoutClientKeys(shared))
	if len(f.Faults) > 0 {
		return failover.Config{}, f.Faults
	}
	return f.Config.Failover, nil
}

// ForgetState empties StateDirectory. It refuses if that holds a data directory.
func ForgetState() (err error) {
	if HoldsDataDirectory(StateDirectory) {
		return fmt.Errorf("%s contains a data directory of PostgreSQL; move it away", StateDirectory)
	}
	for _, path := range hostfs.Glob(StateDirectory, "*") {
		err = errors.Join(err, hostfs.Controller(StateDirectory).As(func() error { return os.RemoveAll(path) })) // It follows no link below the directory.
	}
	return err
}

// HoldsDataDirectory reports whether an entry of dir is a data directory, even one that only root can enter.
func HoldsDataDirectory(dir string) bool {
	return slices.ContainsFunc(hostfs.Glob(dir, "*"), func(entry string) bool { return hostfs.Exists(filepath.Join(entry, "PG_VERSION")) })
}

// ForgetShared removes the copy of the shared configuration that outlives data_dir. The member would otherwise bring
// it into its next cluster.
func ForgetShared(dataDir string) error {
	_, outside := configs.SharedCopies(dataDir)
	return hostfs.Controller(outside).Remove(outside)
}

// SharedValues returns the values in this host's copies of the shared configuration.
func SharedValues(cfg *configs.Config) (map[string]string, error) {
	inside, outside := configs.SharedCopies(cfg.DataDir)
	return hostfs.CallAs(cmp.Or(hostfs.Controller(inside), hostfs.Controller(outside)), member.SharedValues, cfg)
}
