package simulation

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// updateSeeds is the bit of a seed that makes each host install a minor update.
const updateSeeds = 1 << 55

// planUpdates schedules the updates. Half of them take place at the same moment.
func (s *sim) planUpdates() {
	together := s.between(3*time.Second, s.healed)
	for _, v := range s.servers[:s.shape.servers] {
		at := together
		if s.chance(0.5) {
			at = s.between(3*time.Second, s.healed)
		}
		s.after(at, func() {
			s.trace("server %s: its program is replaced", v.name)
			v.outdated = true
		})
	}
}

// update returns the value of cluster.Local.Update.
func (v *server) update() *cluster.Update {
	if !v.up || !v.outdated {
		return nil
	}
	return &cluster.Update{Ready: true}
}

// outdatedReason names a server in service that still runs its old program, although no restart has failed.
func (s *sim) outdatedReason() string {
	state := s.latest()
	if r := state.Restart; r != nil && r.Standby == "" && (s.server(r.Updated).update() != nil || s.truth.meddled) {
		return ""
	}
	for _, b := range state.Backends {
		if b.Status == cluster.StatusUp && s.server(b.Name).update() != nil {
			return b.Name + " runs its old program"
		}
	}
	return ""
}
