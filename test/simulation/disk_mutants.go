package simulation

import (
	"slices"

	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/drbdpair"
)

// These are the deliberate bugs for runs with a DRBD disk. TestDiskMutants describes each one.
const (
	// Bugs in the disk record of the cluster state.
	giveToAnyDisk mutant = lastMutant + iota
	termStays
	orderWithoutTerm
	orderWithoutHost
	leaseNamesTimeline
	rejoinByOldLook
	rejoinUnseen

	// Bugs in the DRBD handlers and in DRBD's configuration.
	handlerSaysYes
	handlerBlocks
	resumeBeforeRecord
	promoteBeforeRecord
	unfenceIsBelieved
	protocolA

	// Bugs in the steps that manage the disk.
	resumeBeforeDetach
	demoteMounted
	cutWithoutForce
	promoteByForce
	stepUnbounded
	waitUnbounded
	stepOnce
	unmountFrozen
	lookTouchesDisk
)

// mutateState returns the cluster state on which the leader decides and to which a command is applied. For
// giveToAnyDisk it marks both disks as up to date during an operation.
func (m mutant) mutateState(state *cluster.State) *cluster.State {
	if m != giveToAnyDisk || state.Disk == nil || state.Operation == nil {
		return state
	}
	return changed(state, func(s *cluster.State) {
		record := *s.Disk
		record.Current = record.Hosts
		s.Disk = &record
	})
}

// apply calls cluster.Apply, and injects the mutant's bug if it concerns the disk record.
func (m mutant) apply(state *cluster.State, c cluster.Command) (cluster.State, error) {
	record := diskOf(state)
	if c.Kind == cluster.KindDisk {
		change := *c.Disk
		switch c.Disk = &change; {
		case m == orderWithoutTerm:
			change.Term = record.Term
		case m == orderWithoutHost && change.On != "":
			c.Backend, change.Term = record.Holder, record.Term
		case m == rejoinByOldLook:
			change.Seen = state.Epoch
		}
	}
	if c.Kind == cluster.KindAdvance && c.Phase == cluster.PhasePromote {
		state = m.mutateState(state)
	}
	next, err := cluster.Apply(*state, c)
	if m == termStays && diskOf(&next).Term > 1 {
		record = *next.Disk
		record.Term, next.Disk = 1, &record
	}
	return next, err
}

// mutateStep returns the action that drbd.Next chooses, altered by the mutant's bug if it concerns the steps.
func (k *keeper) mutateStep(v drbd.View) drbd.Action {
	m := k.m.sim.mutant
	v.Waited = v.Waited && m != waitUnbounded
	step := drbd.Next(v)
	switch action := step.Action; {
	case m == stepOnce && action == k.begun:
		return drbd.None
	case m == rejoinUnseen && v.Order == drbd.Hold && v.Mounted && !v.Frozen && !v.Peer:
		return drbd.Rejoin
	case m == promoteByForce && step.Trouble != "" && v.Role == drbd.Secondary:
		return drbd.GoAlone
	case m == resumeBeforeDetach && action == drbd.Abandon:
		return drbd.Resume
	case m == unmountFrozen && action == drbd.Abandon:
		return drbd.Unmount
	case m == demoteMounted && action == drbd.Unmount:
		return drbd.Demote
	}
	return step.Action
}

// mutateArguments returns the arguments for drbdadm. Two mutants wrongly remove or add --force.
func (k *keeper) mutateArguments(args []string) []string {
	switch m := k.m.sim.mutant; {
	case m == cutWithoutForce && slices.Contains(args, "disconnect"):
		return []string{"disconnect", drbdpair.Resource}
	case m == promoteByForce && slices.Contains(args, "primary"):
		return []string{"primary", "--force", drbdpair.Resource}
	}
	return args
}

// proceedsUnrecorded reports whether the mutant makes this host continue without its peer before the leader
// has recorded that.
func (k *keeper) proceedsUnrecorded(t *diskTask) bool {
	if t.look.Role == drbd.Primary {
		return k.m.sim.mutant == resumeBeforeRecord
	}
	return k.m.sim.mutant == promoteBeforeRecord
}
