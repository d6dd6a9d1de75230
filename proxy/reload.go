package proxy

import (
	"reflect"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/admission"
)

// PrepareReload validates a new configuration and reads the files that it names, even if their paths have not
// changed. It returns a function that applies the configuration and cannot fail. If PrepareReload returns an
// error, nothing has changed. monitorPassword is the password of the new monitor.user.
//
// New clients are authenticated by the new rules. Existing sessions stay logged in, and get the new limits,
// weights and routing immediately. The listening addresses and pool.mode must not change. Only one goroutine
// at a time may prepare and apply a configuration.
func (s *Server) PrepareReload(cfg Config, monitorPassword string) (use func(), err error) {
	old := s.cfg.Load()
	hba, maps, err := loadHBA(&cfg)
	if err != nil {
		return nil, err
	}
	admitting, err := admission.NewRules(cfg.Listen.admission(), s.log)
	if err != nil {
		return nil, err
	}
	rules, err := newRules(&cfg, monitorPassword)
	if err != nil {
		return nil, err
	}
	sameBalancing := reflect.DeepEqual(old.Balance, cfg.Balance)
	var classifier *lb.Classifier
	var redirects *lb.Redirects
	if !sameBalancing {
		if classifier, redirects, err = newBalancing(cfg.Balance); err != nil {
			return nil, err
		}
	}

	return func() {
		s.cfg.Store(&cfg)
		s.sessions.reconfigure(&cfg)
		s.admitter.Use(admitting)
		s.auth.SetRules(hba, maps)
		s.store.SetTTL(cfg.Auth.Cache)
		if !s.connector.Use(rules) {
			s.store.Forget()
		}
		if old.BackendTLS != cfg.BackendTLS {
			for _, b := range s.deps.Cluster.State().Backends {
				s.pools.CloseIdle(b.Name)
			}
		}
		s.pools.Configure(cfg.pools())
		s.sessions.setLimits(cfg.Limits)
		if !sameBalancing {
			s.sessions.setBalancing(cfg.Balance, classifier, redirects)
		}
	}, nil
}
