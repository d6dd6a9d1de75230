package proxy

import (
	"reflect"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/admission"
)

// PrepareReload reads all that another configuration needs, and returns what puts it in force. That cannot fail: where
// something in the configuration or in the files that it names is wrong, PrepareReload returns the error and nothing
// has changed. monitorPassword is the password of its monitor.user. The files are read anew whether their names have
// changed or not.
//
// Connections that come later are let in by the new rules; sessions that exist keep
// what they were authenticated by, and get the new bounds, weights and routing at
// once. What a listener is made of, and pool.mode, must be as before. One goroutine at a
// time prepares a configuration and puts it in force.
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
