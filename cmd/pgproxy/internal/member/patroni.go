package member

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/network/hostnames"
	"github.com/pgproxy/pgproxy/internal/patroni"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// newPatroniClient returns the client for the section failover.patroni. names may be nil.
func newPatroniClient(cfg *patroni.Config, names *hostnames.Cache) (*patroni.Client, error) {
	password, err := readSecret("failover.patroni.password_file", cfg.PasswordFile)
	if err != nil {
		return nil, err
	}
	client, err := patroni.NewClient(*cfg, password)
	if err != nil {
		return nil, err
	}
	client.Names = names
	return client, nil
}

// addPatroni creates the tracker if failover.mode is patroni.
func (s *stack) addPatroni() error {
	if !s.cfg.FollowsPatroni() {
		return nil
	}
	client, err := newPatroniClient(s.cfg.Failover.Patroni, s.names)
	if err != nil {
		return err
	}
	s.patroni = patroni.NewTracker(client, patroni.Deps{
		File: filepath.Join(s.cfg.DataDir, "patroni.json"), State: s.watchdog.State, StateChanged: s.watchdog.Changed,
		// A nudge renews the watchdog's lease, which also tells the proxy to check its lease again.
		Changed: s.watchdog.Nudge, Logger: s.log,
	})
	return nil
}

// preparePatroni prepares the tracker for a reload, and returns a function that completes it.
func (s *stack) preparePatroni(now *activeConfig) (use func(), err error) {
	// The section can be absent if the file has another failover.mode, which applies only after a restart.
	if s.patroni == nil || now.Failover.Patroni == nil {
		return func() {}, nil
	}
	client, err := newPatroniClient(now.Failover.Patroni, s.names)
	return func() { s.patroni.Configure(client) }, err
}

// lease returns this member's permission to use the primary.
func (s *stack) lease() pool.Lease {
	if s.patroni == nil {
		return lease{s.watchdog}
	}
	return patroniLease{lease{s.watchdog}, s.patroni}
}

// patroniLease lasts as long as both the watchdog's lease and Patroni's leader key are known to last.
type patroniLease struct {
	lease
	patroni *patroni.Tracker
}

func (l patroniLease) Left(backend string) time.Duration {
	return min(l.lease.Left(backend), l.patroni.Left(backend))
}

func (l patroniLease) Kept(backend string) time.Duration {
	return min(l.lease.Kept(backend), l.patroni.Left(backend))
}

// patroniReport returns what this member has heard from Patroni, or nil if it does not follow Patroni.
func (s *stack) patroniReport() *cluster.PatroniReport {
	if s.patroni == nil {
		return nil
	}
	return s.patroni.Report()
}

// patroniNotices returns the warnings of pgproxy check about a running member's contact with Patroni.
func (s *stack) patroniNotices() []string {
	if s.patroni == nil {
		return nil
	}
	notices := holdTooShort(s.running.Load().Config, s.patroni.FailoverTime())
	if trouble := s.patroni.Report().Trouble; trouble != "" {
		notices = append(notices, "patroni: "+trouble)
	}
	return notices
}

// checkPatroni asks Patroni for pgproxy check --servers, and returns the warnings. If cfg has no backends, the
// returned configuration has Patroni's members instead.
func checkPatroni(ctx context.Context, cfg *configs.Config) (*configs.Config, []string) {
	if !cfg.FollowsPatroni() {
		return cfg, nil
	}
	client, err := newPatroniClient(cfg.Failover.Patroni, nil)
	if err != nil {
		return cfg, []string{err.Error()}
	}
	found := client.Check(ctx, newActiveConfig(cfg).specs)
	notices := holdTooShort(cfg, found.FailoverTime)
	for _, trouble := range found.Troubles {
		notices = append(notices, "patroni: "+trouble)
	}
	completed := *cfg
	completed.Backends = slices.Clone(cfg.Backends)
	if len(cfg.Backends) == 0 {
		for _, b := range found.Backends {
			completed.Backends = append(completed.Backends, proxy.BackendConfig{Name: b.Name, Address: b.Address, Weight: b.Weight})
		}
	}
	for i, b := range completed.Backends {
		if slices.Contains(found.Unbalanced, b.Name) {
			completed.Backends[i].Weight = 0
		}
	}
	return &completed, notices
}

// holdTooShort returns a warning if clients would not outlast a failover by Patroni.
func holdTooShort(cfg *configs.Config, failover time.Duration) []string {
	if cfg.Hold.Timeout >= failover {
		return nil
	}
	return []string{fmt.Sprintf("hold.timeout is %v, but a failover by Patroni can take ttl + loop_wait = %v; waiting statements would fail", cfg.Hold.Timeout, failover)}
}

// checkPatroniFiles adds the errors of the files in failover.patroni to f. secret checks a password file.
func checkPatroniFiles(f *configs.File, secret func(path, file string)) {
	if p := f.Config.Failover.Patroni; p != nil && f.Config.FollowsPatroni() {
		secret("failover.patroni.password_file", p.PasswordFile)
		checkKeyPair(f, "failover.patroni", p.CertFile, p.KeyFile)
		checkAuthorities(f, "failover.patroni.ca_file", p.CAFile)
	}
}

// standbyCluster reports whether Patroni runs a standby cluster.
func (s *stack) standbyCluster() bool { return s.patroni != nil && s.patroni.StandbyCluster() }
