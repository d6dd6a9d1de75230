package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/pcp"
)

// errUnknownCluster is the result of /readyz/NAME for a name that the configuration does not have.
var errUnknownCluster = errors.New("unknown cluster")

// readiness returns the result of /readyz: an error if this member cannot serve clients, and otherwise a line
// for each problem. name selects a cluster. If it is empty, the member is ready while any cluster is, because
// the outage of one cluster must not make a load balancer drop every member.
func (m *member) readiness(name string) (problems []string, err error) {
	all := m.namedStacks()
	if i := slices.IndexFunc(all, func(s *stack) bool { return s.name == name }); i >= 0 {
		return all[i].readiness()
	}
	switch {
	case len(all) == 0 && (name == "" || name == configs.MainCluster):
		return m.main.readiness()
	case name != "":
		return nil, errUnknownCluster
	}
	// Ask all leaders at once, so that the waits do not add up.
	var asking sync.WaitGroup
	lines, errs := make([][]string, len(all)), make([]error, len(all))
	for i, s := range all {
		asking.Go(func() { lines[i], errs[i] = s.readiness() })
	}
	var ofMembers []string
	if !m.running().HasMain() {
		ofMembers = problemLines(m.main.publicStatus())
	}
	asking.Wait()
	ready := false
	for i, s := range all {
		if errs[i] != nil {
			problems = append(problems, s.name+": "+errs[i].Error())
		} else {
			ready = true
			problems = append(problems, prefixed(s.name, lines[i])...)
		}
	}
	if !ready {
		return nil, errors.New(strings.Join(problems, "\n"))
	}
	return append(problems, ofMembers...), nil
}

// prefixed returns the lines with the name of their cluster in front.
func prefixed(name string, lines []string) (all []string) {
	for _, line := range lines {
		all = append(all, name+": "+line)
	}
	return all
}

// summary returns the line for systemctl status.
func (m *member) summary() string {
	all := m.namedStacks()
	if len(all) == 0 {
		return m.main.publicStatus().Summary
	}
	var asking sync.WaitGroup
	statuses := make([]pcp.Status, len(all))
	for i, s := range all {
		asking.Go(func() { statuses[i] = s.publicStatus() })
	}
	asking.Wait()
	var troubled []string
	for i, s := range all {
		if status := statuses[i]; !s.public.WritesAvailable() && !s.public.ServesOnlyReads() || len(problemLines(status)) > 0 {
			troubled = append(troubled, s.name+": "+status.Summary)
		}
	}
	healthy := fmt.Sprintf("%d of %d clusters are healthy", len(all)-len(troubled), len(all))
	return strings.Join(append([]string{healthy}, troubled[:min(len(troubled), 3)]...), "; ")
}

// leaderPatience is how long /readyz waits for the leader's part of the list of problems. It is short, because a load
// balancer would take a late response for a failure.
const leaderPatience = 250 * time.Millisecond

// publicDeps returns the data for /readyz and systemctl status.
func (s *stack) publicDeps() pcp.Deps {
	full := s.operatorDeps()
	full.Watchdog = func() pcp.WatchdogStatus {
		ctx, cancel := context.WithTimeout(context.Background(), leaderPatience)
		defer cancel()
		return s.watchdogStatus(ctx)
	}
	return full.Public()
}

func (s *stack) publicStatus() pcp.Status {
	ctx, cancel := context.WithTimeout(context.Background(), leaderPatience)
	defer cancel()
	return s.public.Status(ctx)
}

// readiness returns the result of /readyz for one cluster.
func (s *stack) readiness() (problems []string, err error) {
	if err := s.checkReady(); err != nil {
		return nil, err
	}
	return problemLines(s.publicStatus()), nil
}

// problemLines returns a line for each problem that needs an operator.
func problemLines(status pcp.Status) (all []string) {
	for _, p := range status.Problems {
		if !p.Note {
			all = append(all, problemLine(p.Node, p.Member, p.Text))
		}
	}
	return all
}

func problemLine(backend, member, text string) string {
	return cmp.Or(backend, member, "cluster") + ": " + text
}

// checkReady returns an error if this member cannot serve clients of the cluster. /readyz shows the error without
// authentication.
func (s *stack) checkReady() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if err := s.public.OwnFault(ctx); err != nil {
		return err
	}
	if server := s.member.server; server != nil {
		if stalled, _ := server.LoopStall(); stalled {
			return errors.New("an event loop is stalled")
		}
	}
	if since := s.public.LeaseEnd(); !s.public.HasMajority() {
		return fmt.Errorf("no majority since %s UTC", since.UTC().Format(time.DateTime))
	}
	state := s.public.Cluster.State()
	if state.Primary != "" || s.cfg.Witness() && s.public.HasNoBackends() {
		return nil
	}
	for _, b := range state.Backends {
		if b.Status == cluster.StatusUp && b.Role == cluster.RoleStandby {
			return nil
		}
	}
	return errors.New("no backend is up")
}
