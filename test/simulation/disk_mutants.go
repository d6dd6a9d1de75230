package simulation

import (
	"slices"

	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/drbdpair"
)

// The deliberate mistakes in schedules with disks. TestDiskMutants says what each one is.
const (
	// In the record.
	giveToAnyDisk mutant = lastMutant + iota
	termStays
	orderWithoutTerm
	orderWithoutHost
	leaseNamesTimeline
	rejoinByOldLook
	rejoinUnseen

	// In the handlers, and in DRBD's configuration.
	handlerSaysYes
	handlerBlocks
	resumeBeforeRecord
	promoteBeforeRecord
	unfenceIsBelieved
	protocolA

	// In the steps.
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

// spoiltState returns the state that the leader decides on, and that a command is applied to.
func (m mutant) spoiltState(state *cluster.State) *cluster.State {
	if m != giveToAnyDisk || state.Disk == nil || state.Operation == nil {
		return state
	}
	return changed(state, func(s *cluster.State) {
		record := *s.Disk
		record.Current = record.Hosts
		s.Disk = &record
	})
}

// apply is cluster.Apply with the mistakes in the record.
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
		state = m.spoiltState(state)
	}
	next, err := cluster.Apply(*state, c)
	if m == termStays && diskOf(&next).Term > 1 {
		record = *next.Disk
		record.Term, next.Disk = 1, &record
	}
	return next, err
}

// spoiltStep is the action of drbd.Next with the mistakes in the steps.
func (k *keeper) spoiltStep(v drbd.View) drbd.Action {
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

// spoiltArguments returns those of drbdadm with --force in the wrong place.
func (k *keeper) spoiltArguments(args []string) []string {
	switch m := k.m.sim.mutant; {
	case m == cutWithoutForce && slices.Contains(args, "disconnect"):
		return []string{"disconnect", drbdpair.Resource}
	case m == promoteByForce && slices.Contains(args, "primary"):
		return []string{"primary", "--force", drbdpair.Resource}
	}
	return args
}

// goesOnUnrecorded reports whether a host goes on alone without waiting for the leader's answer.
func (k *keeper) goesOnUnrecorded(t *diskTask) bool {
	if t.look.Role == drbd.Primary {
		return k.m.sim.mutant == resumeBeforeRecord
	}
	return k.m.sim.mutant == promoteBeforeRecord
}
