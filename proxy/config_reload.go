package proxy

import (
	"context"
	"fmt"

	"github.com/pgproxy/pgproxy/proxy/admission"
)

// PrepareReload validates a new configuration and reads the files that it names, even if their paths have not
// changed. It returns a function that applies the configuration and cannot fail. If PrepareReload returns an
// error, nothing has changed. monitorPassword is the password of the new monitor.user.
//
// New clients are authenticated by the new rules. Existing sessions stay logged in, and get the new limits,
// weights and routing immediately. They keep their pool mode, and end if their route leads
// elsewhere. The listening addresses are ignored; see SetReadOnlyPort. Only one goroutine
// at a time may prepare and apply a configuration.
func (s *Server) PrepareReload(cfg Config, monitorPassword string) (use func(), err error) {
	useCluster, err := s.Upstream.PrepareReload(cfg, monitorPassword)
	if err != nil {
		return nil, err
	}
	admitting, err := admission.NewRules(cfg.Listen.admission(s.issuer), s.log)
	if err != nil {
		return nil, err
	}
	routes, err := loadRoutes(&cfg)
	if err != nil {
		return nil, err
	}
	return func() {
		useCluster()
		s.useRoutes(routes)
		s.admitter.Use(admitting)
	}, nil
}

// SetReadOnlyPort applies a new value of listen.read_only. Existing sessions continue and stay read-only. If
// it returns an error, nothing has changed.
func (s *Server) SetReadOnlyPort(ctx context.Context, address string) error {
	if err := s.admitter.SetReadOnlyPort(ctx, address); err != nil {
		return fmt.Errorf("listen.read_only: %w", err)
	}
	return nil
}

// PrepareReload is like Server.PrepareReload, but covers only the settings of this cluster.
func (u *Upstream) PrepareReload(cfg Config, monitorPassword string) (use func(), err error) {
	settings, err := cfg.clusterSettings(monitorPassword, u.cluster.Settings())
	if err != nil {
		return nil, err
	}
	return func() {
		u.cfg.Store(&cfg)
		u.cluster.Use(settings)
		u.setLimits(cfg.Limits)
	}, nil
}
