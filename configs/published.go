package configs

import (
	"cmp"
	"slices"

	"github.com/goccy/go-yaml"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy"
)

// Partial reports whether the file may list only some of the hosts, and leaves it to the others to publish
// themselves. Rules that count members or backends cannot be checked for such a file.
func (c *Config) Partial() bool { return c.Watchdog != nil && !c.Watchdog.Bootstrap }

// Host returns what this member publishes for the others: its entry of watchdog.members, and the backends of its
// file. The configuration must have a watchdog section.
func (c *Config) Host() (cluster.Host, error) {
	m := c.Member()
	backends, err := yaml.MarshalWithOptions(c.Backends, yaml.JSON())
	return cluster.Host{
		Name: m.Name, Address: m.Address, OtherAddresses: string(m.OtherAddresses), Witness: m.Witness, Backends: string(backends),
	}, err
}

// AllBackends returns the backends of the file together with those that the other hosts have published. If both
// describe a server, the file wins; among the other hosts, the latest publication wins. The backend of a removed
// host is left out, unless it shares a DRBD disk or this member manages it.
//
// Each file has an order of its own, so the result has the order of s, followed by new backends by name.
func (c *Config) AllBackends(s *cluster.State) []proxy.BackendConfig {
	if !s.PublishesHosts() {
		return c.Backends
	}
	var all []proxy.BackendConfig
	add := func(backends []proxy.BackendConfig) {
		for _, b := range backends {
			removed := s.Host(b.Agent).Removed && b.Storage == "" && b.Agent != c.Name
			if !removed && !slices.ContainsFunc(all, func(o proxy.BackendConfig) bool { return sameServer(b, o) }) {
				all = append(all, b)
			}
		}
	}
	add(c.Backends)
	for _, h := range s.Hosts {
		if h.Name != c.Name {
			add(publishedBackends(h))
		}
	}
	rank := func(name string) uint { // a backend that s lacks has index -1, which converts to the highest rank
		return uint(slices.IndexFunc(s.Backends, func(b cluster.Backend) bool { return b.Name == name }))
	}
	slices.SortFunc(all, func(a, b proxy.BackendConfig) int {
		return cmp.Or(cmp.Compare(rank(a.Name), rank(b.Name)), cmp.Compare(a.Name, b.Name))
	})
	return all
}

// sameServer reports whether a and b share a value that must be unique among the backends.
func sameServer(a, b proxy.BackendConfig) bool {
	return a.Name == b.Name || a.Address == b.Address || a.Agent != "" && a.Agent == b.Agent
}

// publishedBackend decodes a published backend. Keys that the publisher's release does not have get their
// defaults, and keys that this release does not have are ignored.
type publishedBackend proxy.BackendConfig

// UnmarshalYAML implements yaml.InterfaceUnmarshaler.
func (p *publishedBackend) UnmarshalYAML(decode func(any) error) error {
	*p = publishedBackend(defaultBackend())
	return decode((*proxy.BackendConfig)(p))
}

// publishedBackends returns the backends that h has published. If they cannot be read, it returns none. The
// members then disagree about the backends, which keeps those of the cluster state in effect.
func publishedBackends(h cluster.Host) (all []proxy.BackendConfig) {
	var list []publishedBackend
	if yaml.Unmarshal([]byte(h.Backends), &list) != nil {
		return nil
	}
	for _, b := range list {
		all = append(all, proxy.BackendConfig(b))
	}
	return all
}
