package member

import (
	"context"
	"errors"

	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/pcp"
)

var errNoAgent = errors.New("the member has no agent")

// checkRestart implements host.
func (m *member) checkRestart(ctx context.Context) (cluster.RestartCheck, error) {
	if m.agent == nil {
		return cluster.RestartCheck{}, errNoAgent
	}
	return m.agent.CheckRestart(ctx)
}

func (noHost) checkRestart(context.Context) (cluster.RestartCheck, error) {
	return cluster.RestartCheck{}, errNoAgent
}

// logicalSlots returns the logical slots of this host's server.
func (m *member) logicalSlots(ctx context.Context) ([]cluster.SlotState, error) {
	if m.agent == nil {
		return nil, errNoAgent
	}
	return m.agent.LogicalSlots(ctx)
}

// addServerDeps gives the operator API access to this host's server.
func (m *member) addServerDeps(d *pcp.Deps) {
	d.UnloggedTables, d.Defects, d.DescribeRestart = ofAgent(m, (*agent.Agent).UnloggedTables), ofAgent(m, (*agent.Agent).Defects), ofAgent(m, (*agent.Agent).DescribeRestart)
	d.Reinstalled = func() string {
		if m.agent == nil || m.reloader == nil {
			return ""
		}
		return reinstalled(m.running().Agent, m.reloader.path)
	}
}

// ofAgent binds a method to the member's agent, which may be missing.
func ofAgent[T any](m *member, method func(*agent.Agent, context.Context) (T, error)) func(context.Context) (T, error) {
	return func(ctx context.Context) (none T, err error) {
		if m.agent == nil {
			return none, errNoAgent
		}
		return method(m.agent, ctx)
	}
}
