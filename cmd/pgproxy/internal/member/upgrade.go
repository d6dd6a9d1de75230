package member

import (
	"maps"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgupgrade"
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

// UseUpgradedPaths gives the section agent the paths of the new version, between a major upgrade and pgproxy upgrade
// finish.
func UseUpgradedPaths(c *configs.Config) {
	if a := c.Agent; a != nil && a.Storage == nil { // pgproxy-disk runs as root, and must not trust data_dir
		plan, _ := pgupgrade.ReadPlan(c.DataDir) // The agent reports this error. Other users cannot read the file.
		a.LogFile = plan.CurrentLog(a.Paths(), a.LogFile)
		a.SetPaths(plan.Current(a.Paths()))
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
