package member

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/health"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/proxy/backend"
)

// hostReportsInterval is how often a member looks up what the other members know about the servers' hosts.
const hostReportsInterval = 5 * time.Second

// followHostReports passes the agents' text search files and the leader's time zones to the health checks until ctx ends.
func (s *stack) followHostReports(ctx context.Context) error {
	tick := time.NewTicker(hostReportsInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		backends := s.watchdog.State().Backends
		if len(backends) < 2 {
			continue
		}
		bounded, cancel := context.WithTimeout(ctx, hostReportsInterval)
		reports, _ := s.watchdog.AllReports(bounded) // without them, the last files count, and this member reads the zones itself
		cancel()
		zones := make(map[string]string)
		for member, r := range reports {
			if member != s.cfg.Name && time.Since(r.At) < hostReportsInterval {
				maps.Copy(zones, r.Zones)
			}
		}
		for _, b := range backends {
			var files cluster.Values
			if l := reports[b.Agent].Local; l != nil && l.HostChecked && l.Backend == b.Name {
				files = l.Dictionaries.With(nil) // empty for an agent of 1.5.0
			}
			s.monitor.NoteHost(b.Name, files, zones[b.Name])
		}
	}
}

// exclusionNotices returns a warning for each standby whose results could differ from the primary's.
func (s *stack) exclusionNotices() []string {
	all := make(map[string]string)
	for name, o := range s.monitor.Observations() {
		if !o.DiffersSince.IsZero() {
			all[name] = o.Exclusion()
		}
	}
	return exclusionLines(all)
}

// exclusionWarnings is exclusionNotices for pgproxy check --servers, which compares the servers itself.
func exclusionWarnings(ctx context.Context, backends []proxy.BackendConfig, servers *backend.Connector) []string {
	addresses := make(map[string]string)
	for _, b := range backends {
		addresses[b.Name] = b.Address
	}
	conn := func(name string) (*pgconn.Config, error) { return servers.ProbeConfig(addresses[name]) }
	return exclusionLines(health.TryComparison(ctx, conn, slices.Collect(maps.Keys(addresses))))
}

func exclusionLines(byBackend map[string]string) (lines []string) {
	for _, name := range slices.Sorted(maps.Keys(byBackend)) {
		lines = append(lines, name+": this standby "+byBackend[name])
	}
	return lines
}
