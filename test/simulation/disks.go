package simulation

import (
	"context"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
	"github.com/pgproxy/pgproxy/internal/testing/drbdpair"
)

// diskSeeds is the first seed of the runs in which h1 and h2 share one server on a DRBD disk, and h3 is a
// witness.
const diskSeeds = 1 << 41

const (
	diskTick = 100 * time.Millisecond
	// takeoverBound is the time within which the other host must take over if the disk owner stops responding
	// and nothing else has failed (D4).
	takeoverBound = 30 * time.Second
)

// disks models the DRBD disks of h1 and h2, and checks the rules of docs/drbd.md:
//   - D1: The two disks never both complete writes, and a disk that completes writes has all acknowledged
//     writes.
//   - D2: A disk that the cluster state records as current has every acknowledged write, or is Inconsistent. DRBD does not
//     freeze writes when it loses such a peer, so the record follows later. No keeper promotes that disk.
//   - D3: Leases and disk commands belong to one period of ownership. They are invalid after the disk has
//     been assigned again.
//   - D4: A takeover does not wait indefinitely for the former owner.
type disks struct {
	sim     *sim
	pair    *drbdpair.Pair
	keepers [2]*keeper
	cut     bool    // DRBD's link is cut, independently of the members' network
	copies  float64 // probability that a resynchronization completes in one tick
	// givenAt is the epoch in which the disk was last assigned to a host. orders maps each disk command to
	// the epoch of the cluster state on which it was based.
	givenAt uint64
	orders  map[*cluster.Command]uint64
}

// newDisks returns the DRBD model with the disk mounted on h1. It returns nil if the seed selects a run
// without DRBD.
func newDisks(s *sim) *disks {
	if s.seed < diskSeeds {
		return nil
	}
	s.shape.servers, s.shape.sync, s.shape.meddling = 2, "", false
	s.healed += 20 * time.Second
	d := &disks{sim: s, pair: drbdpair.New(), orders: map[*cluster.Command]uint64{}}
	if d.copies = 0.1; s.chance(0.3) {
		d.copies = 0.01
	}
	d.pair.Asynchronous = s.mutant == protocolA
	d.pair.Host(0).Run("drbdadm", "primary", drbdpair.Resource)
	d.pair.Host(0).Run("mount", diskConfig.Mount)
	s.after(diskTick, d.tick)
	return d
}

// diskOf returns the disk record of a cluster state, or a zero record if there is none.
func diskOf(state *cluster.State) diskowner.Disk {
	if state.Disk == nil {
		return diskowner.Disk{}
	}
	return *state.Disk
}

// tick advances the DRBD model, which detects a cut link and resynchronizes only after random delays. It also
// simulates programs on both hosts that write to the disk without going through pgproxy.
func (d *disks) tick() {
	s := d.sim
	s.after(diskTick, d.tick)
	if d.cut || !s.connected(0, 1, 0) {
		d.pair.Cut()
	} else {
		d.pair.Join()
	}
	if s.chance(0.1) {
		d.pair.Notice()
	}
	if s.chance(d.copies) || s.now >= s.healed {
		d.pair.Sync()
	}
	if n := s.rng.IntN(4); n < 2 {
		d.pair.Host(n).Write()
	}
	d.assert()
}

// planFaults schedules the faults that are specific to DRBD.
func (d *disks) planFaults() {
	s := d.sim
	at := func(f func()) {
		s.after(s.between(3*time.Second, s.healed), func() {
			if d.held() {
				f()
			}
		})
	}
	for range s.rng.IntN(6) {
		at(func() {
			s.trace("the link between the disks is cut")
			d.cut = true
			s.after(s.between(500*time.Millisecond, 8*time.Second), func() { d.cut = false })
		})
	}
	for range s.rng.IntN(8) {
		at(s.switchover)
	}
	accepts := s.chance(0.3)
	for range s.rng.IntN(3) {
		at(func() {
			s.powerOff(s.server(diskOf(s.latest()).Holder).host)
			if accepts {
				s.after(s.between(2*time.Second, 4*time.Second), d.acceptLoss)
			}
		})
	}
}

// held reports whether the disk has been assigned an owner. Before that, no agent would restart a crashed
// server.
func (d *disks) held() bool { return diskOf(d.sim.latest()).Holder != "" }

// acceptLoss models an operator who accepts the loss of the writes that only a powered-off disk owner has.
func (d *disks) acceptLoss() {
	s := d.sim
	record, m := diskOf(s.latest()), s.leader()
	other := s.server(record.Other(record.Holder))
	if m == nil || m.paused || m.lease.proposing || s.server(record.Holder).powered || record.MayHold(other.name) == "" {
		return
	}
	d.pair.GiveUp(d.pair.Host(other.host).Lacks())
	m.proposeAll([]cluster.Command{{Kind: cluster.KindAcceptLoss, At: m.clock(), Expect: m.state.Epoch, Backend: other.name, Reason: "an operator wants it"}})
}

// endSplitBrain models an operator who resolves a split brain with the commands that status suggests.
func (d *disks) endSplitBrain() {
	state := d.sim.latest()
	loser := d.pair.Host(d.sim.server(state.Disk.Other(state.Disk.Holder)).host)
	if splitBrain(state) && !loser.Mounted() {
		d.sim.truth.count["split brains"]++
		loser.Run("drbdadm", "disconnect", drbdpair.Resource)
		loser.Run("drbdadm", "connect", "--discard-my-data", drbdpair.Resource)
	}
}

func splitBrain(state *cluster.State) bool {
	return slices.ContainsFunc(state.Problems, func(p cluster.Problem) bool { return p.Kind == cluster.ProblemSplitBrain })
}

// assert checks the rules D1 and D2.
func (d *disks) assert() {
	s := d.sim
	if d.pair.Host(0).Writes() && d.pair.Host(1).Writes() {
		s.fail("D1: both disks complete writes")
	}
	for n, v := range s.servers[:2] {
		h := d.pair.Host(n)
		switch current := slices.Contains(diskOf(s.latest()).Current, v.name); {
		case !h.Writes() && !current, len(h.Lacks()) == 0:
		case h.Writes():
			s.fail("D1: %s completes writes, and lacks %d that were acknowledged", v.name, len(h.Lacks()))
		case !h.Inconsistent():
			s.fail("D2: the record calls the disk of %s current, and it lacks %d acknowledged writes", v.name, len(h.Lacks()))
		}
	}
}

// assertChange checks rule D3 for a command that was just committed. It tracks changes of ownership itself
// instead of trusting the term in the disk record.
func (d *disks) assertChange(prev, next *cluster.State, c *cluster.Command) {
	s, former := d.sim, diskOf(prev).Holder
	if from, ok := d.orders[c]; ok && from < d.givenAt {
		s.fail("D3: an order of %s from epoch %d counts, and the disk was given again in epoch %d", c.Backend, from, d.givenAt)
	}
	if diskOf(next).Holder != former {
		d.givenAt = next.Epoch
		s.truth.count["disk: given"]++
		for _, m := range s.members {
			if m.up && m.mayWrite(former, prev.Timeline) {
				s.fail("D3: the disk is given to %s while %s holds a lease on %s", next.Disk.Holder, m.name, former)
			}
		}
	}
	d.assert()
}

// unhealthyReason returns the reason why the disks are not healthy, or "" if they are.
func (d *disks) unhealthyReason() string {
	d.endSplitBrain()
	record := d.sim.latest().Disk
	holder := d.sim.server(record.Holder).host
	if look, _ := d.keepers[holder].device.Look(context.Background()); !d.pair.Host(holder).Writes() || len(record.Current) != 2 || look.PeerDisk != "UpToDate" {
		return "the disks are not the same: " + d.pair.Host(0).String() + " " + d.pair.Host(1).String()
	}
	if d.pair.Host(1 - holder).Mounted() {
		return "both hosts have the disk mounted"
	}
	return ""
}

// assertTakeover permanently kills the disk owner's pgproxy and server in a healthy cluster, while the disks
// stay connected. It checks that the other host takes over in time (D4).
func (d *disks) assertTakeover() {
	s := d.sim
	old := s.server(s.latest().Primary)
	s.members[old.host].crash()
	old.crash()
	for late := s.now + takeoverBound; s.violation == nil; s.step() {
		s.members[old.host].crash() // a late repair of an earlier fault may have started it
		if p := s.latest().Primary; p != "" && p != old.name {
			return
		}
		if s.now > late {
			s.fail("D4: nobody answers on %s, and the other host has not taken over within %v", old.name, takeoverBound)
		}
	}
}
