package simulation

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
	"github.com/pgproxy/pgproxy/internal/testing/drbdpair"
)

const (
	keepEvery = 500 * time.Millisecond
	// diskStepBound is the simulated timeout of a disk step. The real timeouts are longer than a whole run.
	diskStepBound = 4 * time.Second
)

var (
	diskConfig = drbd.Config{Kind: "drbd", Resource: drbdpair.Resource, Mount: "/data", Filesystem: "ext4"}
	errPending = errors.New("the leader has not answered yet")
)

// keeper models the DRBD manager of one host. It runs the production code of drbd.Next, drbd.Deps.Take and
// drbd.Service.
type keeper struct {
	m       *member
	host    *drbdpair.Host
	device  *drbd.Device
	service *drbd.Service
	// programs is the number of external programs that the current step may still run before it is killed. A
	// negative value means no limit.
	programs int
	begun    drbd.Action // the unfinished step; survives a crash, and only the mutant stepOnce reads it

	// The remaining fields model the memory of the process.
	report drbd.Report
	since  time.Time // when the term in report was first seen
	task   *diskTask
}

// diskTask is a disk step in progress, together with the observations on which it was based.
type diskTask struct {
	action   drbd.Action
	look     drbd.Look
	record   diskowner.Disk
	epoch    uint64
	recorded bool // the step's disk command has been committed
}

func newKeeper(m *member) *keeper {
	s := m.sim
	k := &keeper{m: m, host: s.disks.pair.Host(m.host), programs: -1}
	k.device = drbd.NewDevice(diskConfig, k.run)
	k.service = drbd.NewService(diskConfig, k.run, slog.New(slog.DiscardHandler))
	k.host.Handler = func() int {
		return drbd.FenceCode(k.service.MayGoAlone(drbdpair.Resource) || s.mutant == handlerSaysYes)
	}
	k.host.Unfence = func() { s.after(k.delay(), m.guard(k.unfenced)) }
	s.disks.keepers[m.host] = k
	return k
}

// run executes a program, such as drbdadm or mount, on the simulated host.
func (k *keeper) run(_ context.Context, program string, args ...string) (string, error) {
	if k.programs == 0 {
		return "", errors.New("killed")
	}
	k.programs--
	if program == "umount" && k.m.agent.v.up {
		return "", errors.New("target is busy")
	}
	output, code := k.host.Run(program, k.mutateArguments(args)...)
	if code != 0 {
		return output, &drbd.ExitError{Command: program, Code: code, Output: output}
	}
	return output, nil
}

// delay returns the transit time of a call. Occasionally it is long enough to exceed every timeout.
func (k *keeper) delay() time.Duration {
	s := k.m.sim
	if s.now < s.healed && s.chance(0.15) {
		return s.between(0, s.healed-s.now)
	}
	return time.Millisecond
}

func (k *keeper) start() {
	k.report, k.task = drbd.Report{}, nil
	k.m.every(keepEvery, k.inspect)
}

func (k *keeper) usable() bool { return k.report.Usable(diskOf(k.m.state), k.m.name) }

// unfenced handles a call of DRBD's unfence-peer handler.
func (k *keeper) unfenced() {
	k.m.sim.truth.count["disk: unfence-peer"]++
	if m := k.m; m.sim.mutant == unfenceIsBelieved {
		k.requestChange(&diskTask{epoch: m.state.Epoch}, cluster.DiskChange{Term: diskOf(m.state).Term, Seen: m.state.Epoch})
	}
	k.inspect()
}

// inspect reads the state of the disk and starts the next step, if one is needed.
func (k *keeper) inspect() {
	m, s := k.m, k.m.sim
	record := diskOf(m.state)
	look, err := k.device.Look(context.Background())
	if err != nil || s.mutant == lookTouchesDisk && look.Frozen {
		return
	}
	if look.Connection != drbd.Connected && len(look.Generations) == 0 {
		look.Generations = k.report.Generations
	}
	if k.report.Term != record.Term {
		k.since = m.clock()
	}
	k.report = drbd.Report{Look: look, Term: record.Term}
	v := drbd.ViewOf(record, m.name, look)
	v.Split, v.Waited = splitBrain(m.state), m.clock().Sub(k.since) >= drbd.GiveUpWait
	action := k.mutateStep(v)
	if action == drbd.None || k.task != nil {
		return
	}
	// The real keeper sees no record until its member has caught up. The model tries the other steps on an old one too.
	if action == drbd.Abandon && m.holder.End().IsZero() {
		return
	}
	t := &diskTask{action: action, look: look, record: record, epoch: m.state.Epoch}
	k.task, k.begun = t, action
	s.trace("%s: disk: %s, term %d: %v", m.name, action, record.Term, k.host)
	s.truth.count["disk: "+string(action)]++
	hangs := s.now < s.healed && s.chance(0.02)
	if !hangs || s.mutant != stepUnbounded {
		m.in(diskStepBound, func() { k.end(t) })
	}
	if hangs {
		s.trace("%s: disk: %s hangs", m.name, action)
		return
	}
	m.in(s.between(time.Millisecond, 300*time.Millisecond), func() { k.take(t) })
}

// take carries out a step. If the step must wait for the leader, take returns and is called again when the
// leader's response arrives.
func (k *keeper) take(t *diskTask) {
	if k.task != t {
		return
	}
	// A canceled context keeps the step from sleeping in real time between retries.
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	err := drbd.Deps{
		Self: k.m.name, Do: k.do,
		Rely: func(_ context.Context, term uint64, on string) error {
			if !t.recorded {
				k.requestChange(t, cluster.DiskChange{Term: term, On: on})
			}
			if t.recorded || k.proceedsUnrecorded(t) {
				return nil
			}
			return errPending
		},
		Rejoin: func(_ context.Context, term, seen uint64) error {
			if t.recorded {
				return nil
			}
			k.requestChange(t, cluster.DiskChange{Term: term, Seen: seen})
			return errPending
		},
	}.Take(ctx, t.look, t.action, t.record, t.epoch)
	if errors.Is(err, errPending) {
		return
	}
	k.end(t)
	if err == nil && t.action != drbd.Adjust {
		k.inspect()
	}
}

func (k *keeper) end(t *diskTask) {
	if k.task == t {
		k.task, k.begun = nil, drbd.None
	}
}

// do lets drbd.Service carry out an action. The action may be killed at random between two of its programs.
func (k *keeper) do(ctx context.Context, action drbd.Action, alone bool) error {
	s := k.m.sim
	if s.mutant == handlerBlocks && k.report.Frozen {
		return errors.New("drbdadm waits for the handler")
	}
	if s.now < s.healed && s.chance(0.05) {
		k.programs = s.rng.IntN(4)
	}
	err := k.service.Do(ctx, action, alone)
	k.programs = -1
	s.disks.assert()
	return err
}

// requestChange asks the leader to record a change of the disks, and resumes the task after the change has
// been committed.
func (k *keeper) requestChange(t *diskTask, change cluster.DiskChange) {
	m, s := k.m, k.m.sim
	answer := m.guard(func() {
		t.recorded = true
		k.take(t)
	})
	s.after(k.delay(), func() {
		leader := s.leader()
		if leader == nil {
			return
		}
		s.carry(m.host, leader.host, leader.guard(func() {
			if !leader.leads() {
				return
			}
			c := &cluster.Command{Kind: cluster.KindDisk, At: leader.clock(), Backend: m.name, Disk: &change}
			s.disks.orders[c] = t.epoch
			leader.propose(c, nil, func(_ *cluster.State, err error) {
				if err == nil {
					s.carry(leader.host, m.host, answer)
				}
			})
		}))
	})
}

// local returns the disk state that the member reports to the leader.
func (k *keeper) local() *cluster.LocalDisk {
	r := k.report
	return &cluster.LocalDisk{Resource: r.Resource, State: string(r.Disk), Connected: r.Connection == drbd.Connected, Generations: r.Generations}
}
