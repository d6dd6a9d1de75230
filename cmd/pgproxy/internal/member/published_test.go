package member

import (
	"testing"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/watchdog"
)

// TestPartialFileRemovesNoBackendByOmission checks that a leader whose file lists only its own host may change
// the backends only when it knows what the other hosts have.
func TestPartialFileRemovesNoBackendByOmission(t *testing.T) {
	cfg := configs.Default()
	cfg.Name, cfg.Backends = "h1", []proxy.BackendConfig{{Name: "h1", Address: "a:1", Agent: "h1"}}
	cfg.Watchdog = &watchdog.Config{Members: []watchdog.Member{{Name: "h1"}}}
	f := newClusterConfig(cfg)
	if f.failover().HostsEpoch != hostsUnknown {
		t.Error("a member without the cluster state may change the backends")
	}
	for what, tt := range map[string]struct {
		other    cluster.Host
		epoch    uint64
		backends int
	}{
		"has not published": {cluster.Host{Name: "w"}, hostsUnknown, 1},
		"has published":     {cluster.Host{Name: "h2", Backends: `[{"name": "h2", "address": "b:1", "agent": "h2"}]`}, 7, 2},
		"was removed":       {cluster.Host{Name: "h2", Removed: true}, 7, 1},
	} {
		state := &cluster.State{Backends: []cluster.Backend{{Name: "h1", Agent: "h1"}, {Name: "h2", Agent: "h2"}}, Hosts: []cluster.Host{tt.other}, HostsEpoch: 7}
		if got := f.withHosts(state, []string{"h2"}).failover(); got.HostsEpoch != tt.epoch || len(got.Backends) != tt.backends {
			t.Errorf("h2 %s: got epoch %d and backends %v", what, got.HostsEpoch, got.Backends)
		}
	}
}
