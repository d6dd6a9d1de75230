package simulation

import (
	"maps"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	// upgradeSeeds is the bit of a seed that makes an operator request a major upgrade until it succeeds.
	upgradeSeeds = 1 << 59

	oldVersion = 15
	newVersion = 18
	maxPause   = 4 * time.Second
	linkTakes  = 1500 * time.Millisecond
)

// upgradedServer is the part of a server's disk that concerns a major upgrade.
type upgradedServer struct {
	// linking is true from the start of pg_upgrade until it is undone. The old data directory cannot start meanwhile.
	linking bool
	// spoiled is true once the new version has written to the files of the old data directory.
	spoiled bool
	missing bool // the data directory was set aside, or belongs to the old version
	// kept is a standby's old data directory after the switch to the new version, or nil.
	kept *server
}

// planUpgrades schedules the operator's requests. Each is followed closely by a fault.
func (s *sim) planUpgrades() {
	for range 1 + s.rng.IntN(3) {
		at := s.between(3*time.Second, s.healed-3*time.Second)
		s.after(at, s.upgrade)
		s.after(at+s.between(0, 3*time.Second), s.fault)
	}
}

// upgrade models pgproxy upgrade, which needs a healthy cluster.
func (s *sim) upgrade() {
	m := s.leader()
	if m == nil || m.paused || m.lease.proposing || m.state.UpPrimary() == nil || m.state.Upgrade != nil && m.state.Upgrade.Committed {
		return
	}
	target := ""
	for _, b := range m.state.Backends {
		if b.Status != cluster.StatusUp {
			return
		}
		if b.Role == cluster.RoleStandby {
			target = b.Name
		}
	}
	m.proposeAll([]cluster.Command{{
		Kind: cluster.KindBegin, At: m.clock(), Expect: m.state.Epoch, Operation: cluster.MajorUpgrade, Backend: m.state.Primary, Target: target,
		Upgrade: &cluster.Upgrade{Version: newVersion, MaxPause: maxPause}, Reason: "an operator wants it",
	}})
}

// convert models pg_upgrade and the test of its result. Each of the two may fail.
func (a *agent) convert(t *task) {
	s, v, f := a.m.sim, a.v, &a.files.Upgrade
	if v.up {
		s.fail("S14: %s is converted while it runs", v.name)
	}
	*f, v.upgrade.linking = plan.UpgradeFiles{Prepared: f.Prepared, Operation: t.step.Operation}, true
	step := func(takes time.Duration, next func()) {
		a.m.in(s.between(takes/4, takes), func() {
			o := a.m.state.Operation
			switch {
			case a.task != t:
			case o == nil || o.Phase != cluster.PhaseConvert || s.chance(0.2):
				f.Result.Failed = "pg_upgrade has failed"
				a.end(t, f.Result.Failed, false)
			default:
				next()
			}
		})
	}
	step(linkTakes, func() {
		f.Linked, v.upgrade.spoiled = s.mutant != linkNotRecorded, true
		step(linkTakes/2, func() {
			f.Result = cluster.Conversion{SystemID: systemID + t.step.Operation, Timeline: 1}
			a.end(t, "", false)
		})
	})
}

// undoConvert restores the old data directory or sets it aside.
func (a *agent) undoConvert(t *task) {
	f := &a.files.Upgrade
	if u := a.m.sim.latest().Upgrade; u.ID == t.step.Operation && u.Committed {
		a.m.sim.fail("S14: %s undoes a committed upgrade", a.v.name)
	}
	f.Operation, f.Undone = t.step.Operation, true
	f.Result = cluster.Conversion{Failed: f.Result.Failed, SetAside: t.step.SetAside}
	if a.v.upgrade.linking = false; t.step.SetAside {
		a.v.crash()
		a.v.upgrade = upgradedServer{missing: true}
	}
}

// switchVersion gives the primary its converted data, and leaves a standby without any.
func (a *agent) switchVersion() {
	v, f := a.v, a.files.Upgrade
	v.crash()
	old := *v
	if v.upgrade, a.files.Upgrade = (upgradedServer{missing: !f.Converted()}), (plan.UpgradeFiles{Switched: newVersion}); !f.Converted() && old.signal && !old.upgrade.missing && !old.torn {
		v.upgrade.kept, a.files.Upgrade.Kept = &old, oldVersion
	} else if f.Converted() {
		v.system, v.timeline, v.newest, v.history = f.Result.SystemID, 1, 1, nil
		v.waitFor("")
		v.waiting = false
	}
}

// switchBack gives a standby its old data again, and leaves any other server without data.
func (a *agent) switchBack(step plan.Step) {
	v, old := a.v, a.v.upgrade.kept
	v.crash()
	v.upgrade = upgradedServer{missing: step.SetAside || old == nil}
	a.files = plan.Files{Upgrade: plan.UpgradeFiles{
		Prepared: newVersion, Operation: a.m.state.Upgrade.ID, Undone: true, Result: cluster.Conversion{SetAside: v.upgrade.missing},
	}}
	if !v.upgrade.missing {
		v.system, v.log, v.timeline, v.history, v.newest, v.source = old.system, old.log, old.timeline, old.history, old.newest, old.source
		v.signal, v.clean, v.wasPrimary, v.backup, v.corrupt = old.signal, old.clean, old.wasPrimary, old.backup, old.corrupt
	}
}

// loseUpgradedPrimary takes the primary's host away just after a commit, and lets an operator return to the old version.
func (s *sim) loseUpgradedPrimary(v *server) {
	s.after(s.between(0, time.Second), func() {
		if s.now > s.healed-5*time.Second || !v.powered || s.latest().OldVersion() == nil {
			return
		}
		s.powerOff(v.host)
		for _, delay := range []time.Duration{2, 3, 4, 5} {
			s.after(delay*time.Second, s.downgrade)
		}
	})
}

// downgrade models pgproxy promote --accept-loss --host-is-off. The operator does not check the host, so it may be back already.
func (s *sim) downgrade() {
	m := s.leader()
	if m == nil || m.paused || m.lease.proposing || m.state.OldVersion() == nil {
		return
	}
	c := cluster.Command{Kind: cluster.KindDowngrade, At: m.clock(), Expect: m.state.Epoch, Backend: m.state.OldVersion().Standby, Reason: "an operator wants it"}
	for _, other := range s.members {
		if other.agent != nil && other.agent.files.Upgrade.Kept != 0 {
			c.Due = append(c.Due, other.agent.v.name)
		}
	}
	m.proposeAll([]cluster.Command{c})
}

// acceptDowngrade forgets the writes to the new version, and lets the operator rebuild its primary later. All earlier
// writes must survive (S14).
func (s *sim) acceptDowngrade(prev *cluster.State) {
	s.truth.left = 0
	maps.DeleteFunc(s.truth.acks, func(_ uint64, a ack) bool { return a.timeline != 0 })
	var request func()
	request = func() {
		if name, m := prev.LastPrimary(), s.leader(); s.latest().Forsaken(name) && s.latest().Backend(name).Recovery == nil {
			if s.after(time.Second, request); m != nil && !m.paused && !m.lease.proposing {
				m.proposeAll([]cluster.Command{{Kind: cluster.KindRecover, At: m.clock(), Expect: m.state.Epoch, Backend: name, Reason: operatorRecovers}})
			}
		}
	}
	s.after(s.between(time.Second, 10*time.Second), request)
}

// operatorRecovers is the reason of the only command that may start the rebuild of a version's forsaken primary.
const operatorRecovers = "an operator has saved the commits"

// assertForsaken checks that the primary of a version that was given up stays in quarantine until an operator acts (S14).
func (s *sim) assertForsaken(prev, next *cluster.State, c *cluster.Command) {
	for _, b := range next.Backends {
		if next.Forsaken(b.Name) && prev.Backend(b.Name).Recovery == nil && b.Status != cluster.StatusQuarantined && c.Reason != operatorRecovers {
			s.fail("S14: %s has the version that was given up, and is %s after: %s", b.Name, b.Status, c)
		}
	}
}

// assertUpgraded checks that the converted server has every acknowledged write, and that no member can write (S14).
// The timelines then begin again.
func (s *sim) assertUpgraded(prev *cluster.State) {
	if missing := s.missing(s.server(prev.Former)); len(missing) > 0 {
		s.fail("S14: %s is upgraded without %d acknowledged writes", prev.Former, len(missing))
	}
	for _, m := range s.members {
		if m.up && m.mayWrite(prev.Former, prev.Timeline) {
			s.fail("S14: the upgrade is committed while %s holds a lease", m.name)
		}
	}
	if s.chance(0.5) {
		s.loseUpgradedPrimary(s.server(prev.Former))
	}
	s.truth.left = 0
	for id, a := range s.truth.acks {
		a.timeline = 0
		s.truth.acks[id] = a
	}
}
