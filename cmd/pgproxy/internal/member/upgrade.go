package member

import (
	"maps"
	"os"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

// rehearse implements host.
func (m *member) rehearse(r cluster.UpgradeRequest) cluster.Rehearsal {
	if m.agent == nil {
		return noHost{}.rehearse(r)
	}
	return m.agent.Rehearse(r)
}

func (noHost) rehearse(cluster.UpgradeRequest) cluster.Rehearsal {
	return cluster.Rehearsal{Failed: errNoAgent.Error()}
}

// UseUpgradedPaths gives the sections agent and listen.tls the paths of the new version, between a major upgrade and
// pgproxy upgrade finish.
func UseUpgradedPaths(c *configs.Config) {
	a := c.Agent
	if a == nil || a.Storage != nil { // pgproxy-disk runs as root, and must not trust data_dir
		return
	}
	plan, _ := pgupgrade.ReadPlan(c.DataDir) // The agent reports this error. Other users cannot read the file.
	if plan.Current(a.Paths()) == a.Paths() {
		return
	}
	a.LogFile = plan.Rewrite(a.LogFile)
	a.SetPaths(plan.New)
	for _, k := range tlsKeys(c) {
		// A standby has the new data directory only after its rebuild.
		if _, err := os.Stat(plan.Rewrite(*k.path)); err == nil {
			*k.path = plan.Rewrite(*k.path)
		}
	}
}

// runningAfterUpgrade is like running, but has the paths that the agent uses now. A reload with those paths must not
// ask for a restart.
func (m *member) runningAfterUpgrade() *activeConfig {
	was := m.running()
	if m.agent == nil || was.Agent.Paths() == m.agent.Paths() {
		return was
	}
	now, cfg, section := *was, *was.Config, *was.Agent
	section.SetPaths(m.agent.Paths())
	section.LogFile = m.agent.LogFile()
	cfg.Agent, now.Config, now.keys = &section, &cfg, maps.Clone(was.keys)
	keys := configs.KeysOf(&cfg)
	for _, key := range []string{"agent.data_directory", "agent.config_file", "agent.bin_directory", "agent.log_file"} {
		now.keys[key] = keys[key]
	}
	return &now
}
