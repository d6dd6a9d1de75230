package member

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// namesFile, in data_dir, has the last known addresses of the host names.
const namesFile = "addresses.json"

// watchNames resolves the names of the members and the servers until ctx ends. Open connections would hide a failure.
func (s *stack) watchNames(ctx context.Context) error {
	s.names.Run(ctx, s.neededAddresses)
	return nil
}

// neededAddresses returns the host:port of the members, and of the servers that are not detached.
func (s *stack) neededAddresses() []string {
	all, now := s.watchdog.Addresses(), s.running.Load()
	for _, t := range s.targets(now) {
		if b := s.watchdog.State().Backend(t.Name); b != nil && b.Status == cluster.StatusDetached {
			continue
		}
		if all = append(all, t.Address); now.Agent != nil {
			all = append(all, now.replicationAddress(t.Name))
		}
	}
	return all
}

// watchObstacles checks that this host could answer the clients of each virtual IP, until ctx ends. A second check
// must confirm an obstacle, because routes vanish briefly when an interface is reconfigured.
func (m *member) watchObstacles(ctx context.Context) error {
	m.obstacles.watch(ctx, lastingInterval/2, func() (all []vip.Obstacle) {
		cfgs, _ := m.addresses.Links()
		for _, c := range cfgs {
			if o, found := c.FindObstacle(); found {
				all = append(all, o)
			}
		}
		return all
	})
	return nil
}

// addressFaults returns the findings of watchNames, and for the cluster main those of watchObstacles and the
// missing interfaces.
func (s *stack) addressFaults() (all []cluster.AddressFault) {
	for host, since := range s.names.Unresolved(s.neededAddresses()) {
		all = append(all, cluster.AddressFault{Kind: cluster.NameUnresolved, Detail: host, For: time.Since(since)})
	}
	if s == s.member.main {
		all = append(all, s.member.interfaces.currentlyMissing()...)
		for o, since := range s.member.obstacles.confirmed() {
			all = append(all, cluster.AddressFault{Kind: o.Kind, Detail: o.Detail, For: time.Since(since)})
		}
	}
	slices.SortFunc(all, func(a, b cluster.AddressFault) int { return cmp.Compare(a.Detail, b.Detail) })
	return all
}
