package member

import (
	"context"
	"errors"
	"fmt"
	"os/exec"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/hook"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/watchdog"
)

// newHooks returns the component that implements on_event.
func (s *stack) newHooks() (*hook.Dispatcher, error) {
	deps := s.operatorDeps()
	return hook.New(s.cfg.OnEvent, hook.Deps{
		Name: s.name, Member: s.cfg.Name, Cluster: s.watchdog, Members: s.runningMembers,
		Problems: func(ctx context.Context) ([]cluster.Notice, error) { return currentProblems(ctx, &deps) },
		Brief:    pcp.Brief, Logger: s.log, Registerer: s.registry,
	})
}

// testHooks implements pgproxy events test. All clusters have the same hooks, so it uses those of main.
func (m *member) testHooks(ctx context.Context, by string) (all []pcp.HookResult) {
	others := mapStacks(m.clusters.stacks(), func(s *stack) *hook.Dispatcher { return s.hooks })
	for _, r := range m.main.hooks.Test(ctx, by, others...) {
		all = append(all, pcp.HookResult(r))
	}
	return all
}

// runningMembers returns the leader's view of the members, or no leader if the leader does not respond.
func (s *stack) runningMembers(ctx context.Context) hook.Members {
	status := s.watchdog.Status(ctx)
	members := hook.Members{Leader: status.Leader, Running: make(map[string]bool)}
	for _, m := range status.Members {
		if !status.Quorum || m.State == watchdog.StateUnknown {
			return hook.Members{}
		}
		members.Running[m.Name] = m.State != watchdog.StateLost && m.State != watchdog.StateNoMember
	}
	return members
}

// currentProblems returns the problems for which the metric pgproxy_problem is 1.
func currentProblems(ctx context.Context, deps *pcp.Deps) (all []cluster.Notice, err error) {
	status := deps.Status(ctx)
	if status.CutOff != nil {
		return nil, errors.New("this member has no majority")
	}
	for _, p := range status.Problems {
		if !p.Note {
			all = append(all, cluster.Notice{Problem: p.Kind, Backend: p.Node, Member: p.Member, Reason: p.Text})
		}
	}
	return all, nil
}

// checkHooks reads the files that on_event refers to, and adds their errors and warnings to f.
func checkHooks(f *configs.File) {
	for i := range f.Config.OnEvent {
		h, path := &f.Config.OnEvent[i], fmt.Sprintf("on_event[%d]", i)
		if _, err := h.Address(); err != nil && h.URLFile != "" {
			f.AddFault(path+".url_file", "%v", err)
		}
		if _, err := h.Headers(); err != nil {
			f.AddFault(path+".header_file", "%v", err)
		}
		if len(h.Command) == 0 {
			continue
		}
		if _, err := exec.LookPath(h.Command[0]); err != nil {
			f.AddWarning(path+".command", "the first item is not an executable program on this host")
		}
	}
}
