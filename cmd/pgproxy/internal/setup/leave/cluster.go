package leave

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
	"github.com/pgproxy/pgproxy/internal/host/secretfile"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/pcp"
)

const (
	// handOverTimeout is how long leave waits for another standby to become the synchronous one.
	handOverTimeout = 5 * time.Second
	// electionTimeout is how long leave waits for the members to elect a leader.
	electionTimeout = 10 * time.Second
	// operationTimeout is how long leave waits for a failover or switchover that is in progress.
	operationTimeout = 30 * time.Second
	// slotTimeout is how long leave waits for the agents to drop the slots of this host's server.
	slotTimeout = 30 * time.Second
)

// withCluster calls do with the local member and its current view of the cluster, which lacks leaverView.failover and plan.
func (l *leaving) withCluster(ctx context.Context, do func(*pcp.Client, leaverView) error) error {
	local, err := pcp.NewClient(pcp.Target{Socket: l.cfg.PCP.UnixSocket})
	if err != nil {
		return err
	}
	defer local.Close()
	if len(l.cfg.Clusters) > 0 {
		local = local.Cluster("main")
	}
	d := leaverView{member: l.cfg.Name, backend: host.OwnBackend(l.cfg).Name}
	if err = d.readMembers(ctx, local.Watchdog); host.IgnoreCutOff(err) == nil {
		d.nodes, err = local.Nodes(ctx)
	}
	if host.IgnoreCutOff(err) != nil {
		return err
	}
	return do(local, d)
}

// readMembers sets d.cluster. It waits for the end of an election, during which a working member has no quorum. The
// error of a member that has really lost its majority ends that wait.
func (d *leaverView) readMembers(ctx context.Context, read func(context.Context) (pcp.Watchdog, error)) (err error) {
	// After the timeout, the caller reports the missing majority.
	_ = dialog.Await(ctx, electionTimeout, func(ctx context.Context) error {
		if d.cluster, err = read(ctx); err == nil && !d.cluster.Quorum && d.self() != nil {
			return errors.New("the members are electing a leader")
		}
		return nil
	})
	return err
}

// complete adds the fields that leaverView.refusal needs.
func (l *leaving) complete(ctx context.Context, local *pcp.Client, d *leaverView) (err error) {
	if d.failover, err = host.FailoverInEffect(host.ConfigFile); err == nil && d.cluster.Quorum {
		d.plan, err = local.PlanLeave(ctx, d.backend, l.AcceptDefects)
	}
	return err
}

// clusterStep returns a step that acts on the cluster as it is when the step runs.
func (l *leaving) clusterStep(title string, do func(context.Context, *pcp.Client, leaverView) error) dialog.Step {
	return dialog.Step{Title: title, Do: func(ctx context.Context) error {
		return l.withCluster(ctx, func(local *pcp.Client, d leaverView) error {
			if err := l.complete(ctx, local, &d); err != nil {
				return err
			}
			if err := d.refusal(); err != nil {
				return err
			}
			return do(ctx, local, d)
		})
	}}
}

// checkAbandoned returns an error if the local member still works in a cluster, which may depend on it.
func (l *leaving) checkAbandoned(ctx context.Context) error {
	active := false
	_ = l.withCluster(ctx, func(_ *pcp.Client, d leaverView) error { // A member that does not respond is not active.
		active = d.cluster.Quorum && d.self() != nil
		return nil
	})
	if active {
		return errors.New("this host is an active member of its cluster; run pgproxy leave without --local")
	}
	return nil
}

// clusterPlan checks that the cluster can do without this host, and returns the steps up to its removal.
func (l *leaving) clusterPlan(ctx context.Context) (dialog.Plan, error) {
	const advice = "If the cluster has already removed this host or has never admitted it, use pgproxy leave --local"
	l.awaitOperation(ctx)
	var d leaverView
	var changes []string
	var incomplete error
	if err := l.withCluster(ctx, func(local *pcp.Client, now leaverView) error {
		if d = now; d.self() != nil {
			incomplete = l.complete(ctx, local, &d)
		}
		if d.plan.Successor != "" {
			changes, _ = local.PlanPromote(ctx, d.plan.Successor) // the switchover itself names the slots too
		}
		return nil
	}); err != nil {
		return dialog.Plan{}, fmt.Errorf("%w\nStart the service pgproxy first. %s", err, advice)
	}
	plan := dialog.Plan{Heading: d.member + " will leave the cluster."}
	if d.self() != nil {
		if incomplete != nil {
			return plan, incomplete
		}
		if err := d.refusal(); err != nil && !d.cluster.Quorum {
			return plan, fmt.Errorf("%w\n%s", err, advice)
		} else if err != nil {
			return plan, err
		}
		plan.Add(l.handOverSteps(d)...)
		if len(d.otherMembers()) == 2 {
			plan.Heading += " Two members will remain, so the loss of one can stop writes (watchdog.two_hosts: " + l.cfg.Watchdog.TwoHosts + "; see two-hosts.md)."
		}
		if d.removesLastStandby() {
			plan.Heading += "\nWarning: no standby will remain, so the cluster has only one copy of the data, and no failover."
		}
		if d.lastAtSite() && len(d.self().VIP) > 0 {
			plan.Heading += "\nWarning: no other host at the site " + d.self().Site + " can hold " + strings.Join(d.self().VIP, " and ") + ", so clients need another address unless another site lists it."
		}
		if d.server().Role == "primary" {
			if err := l.addPause(ctx, &plan, d.plan.Successor); err != nil {
				return plan, err
			}
		}
		for _, change := range changes {
			plan.Heading += "\nWarning: " + change + "."
		}
	}
	if l.server != nil {
		plan.Add(dialog.Step{Title: "Wait until the other servers have dropped the replication slot " + agent.SlotName(d.backend), Do: func(ctx context.Context) error {
			return l.awaitSlots(ctx, d)
		}})
	}
	return plan, nil
}

// awaitOperation waits for the end of a switchover, which an interrupted run may have started. The caller reports
// one that takes too long, and a member that does not respond.
func (l *leaving) awaitOperation(ctx context.Context) {
	_ = dialog.Await(ctx, operationTimeout, func(ctx context.Context) (running error) {
		_ = l.withCluster(ctx, func(_ *pcp.Client, d leaverView) error {
			if d.cluster.Operation != nil && d.cluster.Quorum {
				running = errors.New("an operation is in progress")
			}
			return nil
		})
		return running
	})
}

// handOverSteps returns the steps that pass this host's duties to others, and remove its member.
func (l *leaving) handOverSteps(d leaverView) (steps []dialog.Step) {
	if d.server().Role == "primary" {
		steps = append(steps, l.clusterStep("Switch over to "+d.plan.Successor, l.switchAway))
	}
	if !d.self().Witness && len(l.cfg.VIP) > 0 {
		steps = append(steps, l.clusterStep("Move the virtual IPs that this host holds to another member", moveAddresses))
	}
	if l.server != nil {
		steps = append(steps, l.clusterStep("Detach the server "+d.backend, l.detach), l.stopServer())
	}
	return append(steps, l.clusterStep("Remove "+d.member+" from the cluster", l.remove))
}

func (l *leaving) switchAway(ctx context.Context, local *pcp.Client, d leaverView) error {
	if d.server().Role != "primary" {
		return nil
	}
	_, err := local.Switchover(ctx, d.plan.Successor, l.switchoverOptions(), l.showEvent)
	return err
}

// switchoverOptions accepts defects, because the plan has checked all servers except this one, which need not follow.
func (l *leaving) switchoverOptions() pcp.SwitchoverOptions {
	return pcp.SwitchoverOptions{LoseSlots: l.LoseSlots, LoseUnlogged: l.LoseUnlogged, AcceptPause: l.AcceptPause, AcceptDefects: true}
}

// showEvent prints the warnings and the progress of a switchover.
func (l *leaving) showEvent(e pcp.Event) error {
	switch e.Kind {
	case "slots_end", "slot_lost", "pause_unknown":
		l.Printf("Warning: %s.\n", e.Text)
	case "progress":
		l.Printf("%s: %s\n", e.Node, e.Text)
	}
	return nil
}

// addPause adds the expected pause of the switchover to the plan, or returns an error if the switchover would be refused.
func (l *leaving) addPause(ctx context.Context, plan *dialog.Plan, successor string) error {
	return l.withCluster(ctx, func(local *pcp.Client, _ leaverView) error {
		if err := local.CheckLosses(ctx, successor, l.switchoverOptions()); err != nil {
			return err
		}
		pause, err := local.PrepareSwitchoverWith(ctx, successor, l.switchoverOptions(), l.showEvent)
		plan.Heading += "\nFor the switchover, " + pause + "."
		return err
	})
}

// moveAddresses gives each virtual IP of this member to the first member that accepts it.
func moveAddresses(ctx context.Context, local *pcp.Client, d leaverView) error {
	if d.self() == nil {
		return nil
	}
	for _, address := range d.self().VIP {
		var refusals []error
		if !slices.ContainsFunc(d.otherMembers(), func(m pcp.Member) bool {
			_, err := local.MoveAddress(ctx, address, m.Name)
			refusals = append(refusals, err)
			return err == nil
		}) && !d.lastAtSite() { // the plan has warned that such an address may end
			return fmt.Errorf("no other member can hold %s:\n%w", address, errors.Join(refusals...))
		}
	}
	return nil
}

// detach takes the server out of use, and gives the leader time to choose another synchronous standby.
func (l *leaving) detach(ctx context.Context, local *pcp.Client, d leaverView) error {
	if own := d.server(); own.Name != "" && own.Status != "detached" {
		if _, err := local.Detach(ctx, d.backend, 0); err != nil {
			return err
		}
	}
	if rule := d.failover.Rule(); rule == nil || rule.Auto && host.IsOperatorsChoice(d.server()) {
		return nil
	}
	// After the timeout, stopping the server makes the leader choose. Commits then wait for about a second.
	_ = dialog.Await(ctx, handOverTimeout, func(ctx context.Context) error {
		return l.withCluster(ctx, func(_ *pcp.Client, d leaverView) error {
			if host.IsSynchronous(d.server()) {
				return errors.New("the server is still a synchronous standby")
			}
			return nil
		})
	})
	return nil
}

// remove removes the local member. A member that removes itself may lose the response, so the result counts.
func (l *leaving) remove(ctx context.Context, local *pcp.Client, d leaverView) error {
	_, err := local.RemoveMember(ctx, d.member)
	if err != nil && dialog.Await(ctx, handOverTimeout, func(ctx context.Context) error {
		return l.withCluster(ctx, func(_ *pcp.Client, d leaverView) error {
			if d.self() != nil {
				return errors.New("still a member")
			}
			return nil
		})
	}) == nil {
		return nil
	}
	return err
}

// awaitSlots waits until no running server has a slot for this host's server. It only warns about a remaining
// slot, because the member is already removed, and a repetition could not do more.
func (l *leaving) awaitSlots(ctx context.Context, d leaverView) error {
	slot := agent.SlotName(d.backend)
	monitor := host.Login{Login: readiness.Login{User: l.cfg.Monitor.User, Database: l.cfg.Monitor.Database}}
	monitor.Password, _ = secretfile.Read(l.cfg.Monitor.PasswordFile) // The role may need none.
	var remaining []string
	bounded, cancel := context.WithTimeout(ctx, slotTimeout)
	defer cancel()
	for _, n := range d.otherServers() {
		if n.Status == "up" && dialog.Await(bounded, slotTimeout, func(ctx context.Context) error { return lacksSlot(ctx, monitor, n.Address, slot) }) != nil {
			remaining = append(remaining, n.Name)
		}
	}
	if len(remaining) > 0 && ctx.Err() == nil {
		l.Printf("Warning: the slot %s may still exist on %s, and retain WAL. Remove %s from backends in every pgproxy.yaml that lists it; pgproxy then drops the slot.\n",
			slot, strings.Join(remaining, ", "), d.backend)
	}
	return ctx.Err()
}

// lacksSlot returns nil if the server at address has no replication slot with the given name.
func lacksSlot(ctx context.Context, l host.Login, address, slot string) error {
	conn, err := l.Connect(ctx, address)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	results, err := conn.Exec(ctx, "SELECT FROM pg_catalog.pg_replication_slots WHERE slot_name = "+sqlquote.Literal(slot)).ReadAll()
	if err == nil && len(results[0].Rows) > 0 {
		err = errors.New("the slot exists")
	}
	return err
}
