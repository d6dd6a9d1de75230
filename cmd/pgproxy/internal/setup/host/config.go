package host

import (
	"cmp"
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

// ReadConfig parses a configuration file of this host.
func ReadConfig(path string) (*configs.Config, error) {
	text, err := hostfs.CallAs(hostfs.Controller(path), os.ReadFile, path)
	if err != nil {
		return nil, err
	}
	f := configs.Parse(path, text)
	if len(f.Faults) > 0 {
		return nil, f.Faults
	}
	if f.Config.Member() == nil {
		return nil, fmt.Errorf("%s describes a standalone pgproxy, which belongs to no cluster", path)
	}
	planner := hostfs.Controller(filepath.Join(pgupgrade.Directory(f.Config.DataDir), "*"))
	return f.Config, planner.As(func() error { member.UseUpgradedPaths(f.Config); return nil })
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
