package configs

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/health"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// MainCluster is the name of the cluster that the top-level sections describe.
const MainCluster = pcp.MainCluster

// ClusterConfig is an entry of `clusters`. After parsing, its sections include the values that they inherit
// from the top level.
type ClusterConfig struct {
	Name       string `yaml:"name"`
	MaxClients int    `yaml:"max_clients"` // 0 means that only listen.max_clients applies

	Backends []proxy.BackendConfig `yaml:"backends"`
	Failover failover.Config       `yaml:"failover"`

	Auth       proxy.AuthConfig      `yaml:"auth"`
	BackendTLS backend.TLSConfig     `yaml:"backend_tls"`
	Monitor    backend.MonitorConfig `yaml:"monitor"`
	Health     health.Config         `yaml:"health"`
	Pool       pool.Config           `yaml:"pool"`
	Balance    lb.Config             `yaml:"balance"`
	Hold       pool.HoldConfig       `yaml:"hold"`
	Limits     []proxy.LimitConfig   `yaml:"limits"`
}

// inheritedSections lists the sections of a cluster whose defaults are the top-level sections. ownSections
// lists the others. They describe the servers, so the values for main would be wrong for another cluster.
var (
	inheritedSections = []string{"auth", "backend_tls", "monitor", "health", "pool", "balance", "hold", "limits"}
	ownSections       = []string{"backends", "failover"}
)

// defaultCluster returns the defaults for an entry of clusters.
func (c *Config) defaultCluster() (entry ClusterConfig) {
	entry.setSections(c)
	entry.Backends, entry.Failover = nil, failover.Default()
	entry.Failover.Mode = failover.ModeExternal
	return entry
}

// setSections copies the sections that exist once per cluster from c.
func (e *ClusterConfig) setSections(c *Config) {
	e.Backends, e.Failover, e.Auth, e.BackendTLS, e.Monitor = c.Backends, c.Failover, c.Auth, c.BackendTLS, c.Monitor
	e.Health, e.Pool, e.Balance, e.Hold, e.Limits = c.Health, c.Pool, c.Balance, c.Hold, c.Limits
}

// ForCluster returns the configuration of a standalone pgproxy that serves only the cluster e. It has its own
// data directory, and no watchdog, agent or virtual IPs.
func (c *Config) ForCluster(e *ClusterConfig) *Config {
	return &Config{
		Name: c.Name, DataDir: filepath.Join(c.DataDir, "clusters", e.Name), Listen: c.Listen, Log: c.Log, Unrouted: proxy.UnroutedAllow,
		Backends: e.Backends, Failover: e.Failover, Auth: e.Auth, BackendTLS: e.BackendTLS, Monitor: e.Monitor,
		Health: e.Health, Pool: e.Pool, Balance: e.Balance, Hold: e.Hold, Limits: e.Limits, OnEvent: c.OnEvent,
	}
}

// Cluster returns the entry of clusters with the given name, or nil.
func (c *Config) Cluster(name string) *ClusterConfig {
	if i := slices.IndexFunc(c.Clusters, func(e ClusterConfig) bool { return e.Name == name }); i >= 0 {
		return &c.Clusters[i]
	}
	return nil
}

// HasMain reports whether the top-level sections describe a cluster. Otherwise they only provide the defaults
// for the entries of clusters.
func (c *Config) HasMain() bool {
	return len(c.Backends) > 0 || c.FollowsPatroni() || len(c.Clusters) == 0
}

// EachCluster calls check with a view of the file for each entry of clusters. The view's Config is the result
// of ForCluster, and check may complete its sections. The view records errors and warnings in f, under the
// path of the entry.
func (f *File) EachCluster(check func(view *File)) {
	for i := range f.Config.Clusters {
		entry := &f.Config.Clusters[i]
		view := &File{Name: f.Name, Config: f.Config.ForCluster(entry), whole: f, cluster: entry.Name, entry: fmt.Sprintf("clusters[%d]", i)}
		check(view)
		entry.setSections(view.Config)
	}
}

// addForCluster adds a message about a key of a view to list, which belongs to the whole file. It omits keys
// that a cluster does not have, and messages about inherited values that list already has for the top level.
func (f *File) addForCluster(list *Faults, path, format string, args ...any) {
	section, _, _ := strings.Cut(strings.ReplaceAll(path, "[", "."), ".")
	key, _, _ := strings.Cut(path, "[") // a list is inherited as a whole
	_, written := f.whole.positions[f.entry+"."+key]
	fault := f.whole.faultAt(f.entry+"."+path, format, args...)
	switch {
	case written, slices.Contains(ownSections, section):
	case !slices.Contains(inheritedSections, section):
		return
	default:
		// Use the message for the top-level key, which hides the value if it may be a secret.
		top := f.whole.faultAt(path, format, args...)
		if slices.Contains(*list, top) {
			return
		}
		fault.Message = top.Message + " (inherited from the top level)"
	}
	if !slices.Contains(*list, fault) {
		list.add(fault)
	}
}

// inCluster returns the part of a path that follows an entry of clusters, such as "pool.size" for
// "clusters[2].pool.size". It returns other paths unchanged.
func inCluster(path string) string {
	if _, key, ok := strings.Cut(path, "]."); ok && strings.HasPrefix(path, "clusters[") {
		return key
	}
	return path
}

// clusters validates the keys of each entry of clusters that do not exist at the top level.
func (v validator) clusters() {
	names := make(map[string]string)
	for i := range v.Clusters {
		e, path := &v.Clusters[i], fmt.Sprintf("clusters[%d]", i)
		if v.uniqueName(path+".name", e.Name, names); e.Name == MainCluster {
			v.fault(path+".name", "%q is the name of the cluster in the top-level backends", e.Name)
		}
		v.between(path+".max_clients", e.MaxClients, 0, 1_000_000)
	}
}

// unmanaged reports the settings of an entry of clusters that would need an agent.
func (v validator) unmanaged() {
	const onlyMain = "pgproxy manages only the servers in the top-level backends"
	if v.Failover.Mode == failover.ModeManaged {
		v.fault("failover.mode", "managed is not possible here: "+onlyMain)
	}
	for i, b := range v.Backends {
		if b.Agent != "" {
			v.fault(v.origins.path(i, "agent"), "is not possible here: "+onlyMain)
		}
		if b.ReplicationAddress != "" {
			v.fault(v.origins.path(i, "replication_address"), "is not possible here: "+onlyMain)
		}
	}
}

// Entrances returns the routes that admit clients to the cluster of f, which may be a view. If unrouted clients use
// that cluster too, the last route is an empty one.
func (f *File) Entrances() (routes []proxy.RouteConfig) {
	c, name := f.Config, MainCluster
	if f.whole != nil {
		c, name = f.whole.Config, f.cluster
	}
	for _, r := range c.Routes {
		if !r.Refuse && cmp.Or(r.Cluster, MainCluster) == name {
			routes = append(routes, r)
		}
	}
	if name == MainCluster && c.Unrouted != proxy.UnroutedRefuse {
		routes = append(routes, proxy.RouteConfig{})
	}
	return routes
}
