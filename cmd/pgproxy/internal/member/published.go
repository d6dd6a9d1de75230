package member

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/watchdog"
)

// This file publishes this host in the cluster state, and adds the backends that the other hosts have published
// to the configuration in effect.

// hostsUnknown is the activeConfig.hostsEpoch of a member that may not know all backends. No cluster state has
// that value, so this member changes no backends while it is the leader.
const hostsUnknown = math.MaxUint64

// withHosts returns f with the backends that the hosts in state have published. others names the other members.
func (f *activeConfig) withHosts(state *cluster.State, others []string) *activeConfig {
	n := *f
	n.setBackends(f.AllBackends(state))
	n.hostsEpoch = state.HostsEpoch
	// A file that need not list a member's backend does not remove that backend by omitting it.
	unpublished := func(b cluster.Backend) bool {
		return slices.Contains(others, b.Agent) && state.Host(b.Agent).Name == "" &&
			!slices.ContainsFunc(n.backends, func(c proxy.BackendConfig) bool { return c.Agent == b.Agent })
	}
	if f.Partial() && slices.ContainsFunc(state.Backends, unpublished) {
		n.hostsEpoch = hostsUnknown
	}
	return &n
}

// completed returns f with the published backends, or f itself until this member has caught up with the leader.
func (s *stack) completed(f *activeConfig) *activeConfig {
	select {
	case <-s.watchdog.Ready():
		return f.withHosts(s.watchdog.State(), s.watchdog.Others())
	default:
		return f
	}
}

// replicationAddress returns the replication_address of a backend, or "" if it has none. The agent may ask before
// followHosts has applied the state that the agent acts on.
func (m *member) replicationAddress(backend string) string {
	now := m.running()
	if now.hostsEpoch != m.main.watchdog.State().HostsEpoch {
		now = m.main.completed(now)
	}
	return now.replicationAddress(backend)
}

// removeMember removes a member, unless the primary would be removed with it because only that member has
// published it. The cluster state itself protects only a primary that names the member as its agent.
func (s *stack) removeMember(ctx context.Context, name string) error {
	before := s.watchdog.State()
	after := *before
	after.Hosts = slices.DeleteFunc(slices.Clone(before.Hosts), func(h cluster.Host) bool { return h.Name == name })
	hasPrimary := func(state *cluster.State) bool {
		return slices.ContainsFunc(new(configs.Config).AllBackends(state), func(b proxy.BackendConfig) bool { return b.Name == state.LastPrimary() })
	}
	if b := before.Backend(before.LastPrimary()); b != nil && b.Agent != name && hasPrimary(before) && !hasPrimary(&after) {
		return fmt.Errorf("only the file of %s lists the primary %s; add it to backends on another member first", name, b.Name)
	}
	return s.watchdog.Remove(ctx, name)
}

// followHosts puts the published backends into effect whenever they change, until ctx is canceled.
func (m *member) followHosts(ctx context.Context) error {
	var seen *cluster.State
	return m.onHostChange(ctx, func() {
		m.clusters.reconfiguring.Lock()
		defer m.clusters.reconfiguring.Unlock()
		old, state := m.running(), m.main.watchdog.State()
		if state == seen && old.hostsEpoch == state.HostsEpoch {
			return
		}
		seen = state
		if now := m.main.completed(old); now.hostsEpoch != old.hostsEpoch || now.fingerprint != old.fingerprint {
			m.main.activate(now)
		}
	})
}

// publishHost keeps this host's entry in the cluster state equal to its file, until ctx is canceled. It publishes
// nothing as long as every file lists every member.
func (m *member) publishHost(ctx context.Context) error {
	var lastFailure string
	return m.onHostChange(ctx, func() {
		cfg, state := m.running(), m.main.watchdog.State()
		unlisted := func(name string) bool {
			return !slices.ContainsFunc(cfg.Watchdog.Members, func(o watchdog.Member) bool { return o.Name == name })
		}
		if !state.PublishesHosts() && !cfg.Partial() && !slices.ContainsFunc(m.main.watchdog.Others(), unlisted) {
			return
		}
		host, err := cfg.Host()
		c := cluster.Command{Kind: cluster.KindHost, Host: &host}
		if old := state.Host(cfg.Name); err == nil && old != host && !old.Removed && time.Now().Before(m.main.watchdog.LeaseEnd()) {
			err = m.main.propose(ctx, c)
		}
		if err != nil && ctx.Err() == nil && err.Error() != lastFailure {
			lastFailure = err.Error()
			m.main.log.Warn("cannot publish this host's addresses and backends; retrying", "err", err)
		}
	})
}

// onHostChange calls do once this member has caught up with the leader, and again after each change of the
// cluster state or the configuration. It also calls do every second, because a change of the members is not
// signaled. It returns when ctx is canceled.
func (m *member) onHostChange(ctx context.Context, do func()) error {
	select {
	case <-m.main.watchdog.Ready():
	case <-ctx.Done():
		return nil
	}
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		changed, configured := m.main.watchdog.Changed(), m.main.configured.Next()
		do()
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-configured:
		case <-tick.C:
		}
	}
}
