package proxy

import (
	"cmp"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
)

// Choose picks the server for a read. attached is the standby to which the session is already connected, if
// any. The result is the name of a standby, or "" for the primary.
func (e *sessionEnv) Choose(attached string, hint lb.Target) string {
	name := e.preferred(attached, hint)
	if name == "" || !e.ReadsAllWrites() {
		return name
	}
	return e.worthWaitingFor(name, hint)
}

// preferred returns the server that should run a read. It follows the statement's hint or a matching entry of
// balance.redirects, and otherwise chooses by weight.
func (e *sessionEnv) preferred(attached string, hint lb.Target) string {
	cfg := &e.cluster.Settings().Balance
	r := e.cluster.Routing.Load()
	e.updateRedirect()
	switch {
	case e.session.client.readOnly:
		// A read-only session has a single server connection. The session's state machine holds it as its
		// connection to the primary, even if the server is a standby (see read_only.go).
		return ""
	case r == nil || cfg.Mode == lb.ModeOff || cfg.Consistency == lb.ConsistencyPrimary:
		return ""
	case e.redirectTarget == "primary" && hint != lb.ToStandby && e.cluster.Availability() == upstream.PrimarySuspended:
		return ""
	case e.cluster.Availability() != upstream.PrimaryOpen, hint == lb.ToStandby, e.redirectTarget == "standby":
		return e.keepOrPickStandby(r, attached)
	case e.redirectTarget == "primary":
		return ""
	case e.redirectTarget != "":
		return e.ifUsable(r, e.redirectTarget)
	case e.readBackendChosen && e.readBackend == "" && cfg.Mode == lb.ModeStatement && r.StandbyWeight > 0 && e.cluster.Relief.Take():
		return e.setReadBackend(r, e.keepOrPickStandby(r, attached))
	case e.keepsReadBackend(cfg, r) && (e.readBackend == "" || e.takesReads(e.readBackend)):
		return e.readBackend
	case !e.readBackendChosen:
		// A session's first choice is round-robin, so that each server gets exactly its share of new
		// sessions.
		if i := e.cluster.RoundRobin.Next(r.All); i >= 0 && !r.All[i].Primary {
			return e.setReadBackend(r, e.ifUsable(r, r.All[i].Name))
		}
		return e.setReadBackend(r, "")
	case e.rotation.Primary(r.PrimaryWeight, r.StandbyWeight):
		return e.setReadBackend(r, "")
	}
	return e.setReadBackend(r, e.keepOrPickStandby(r, cmp.Or(attached, e.readBackend)))
}

// BalancesSnapshots implements core.Env. It uses the primary's configured weight, because the weight in
// the routing is also 0 during a pause and at another site.
func (e *sessionEnv) BalancesSnapshots() bool {
	e.updateRedirect()
	primary := e.cluster.State().UpPrimary()
	return e.session.client.readOnly || e.cluster.Settings().Balance.RepeatableRead == lb.RepeatableReadBalanced || e.redirectTarget != "" ||
		primary == nil || primary.Weight == 0 || e.cluster.Availability() == upstream.PrimaryAbsent
}

// LongPoolWait reports whether the session would wait in a long pool queue if it moved from the given standby
// to the primary.
func (e *sessionEnv) LongPoolWait(standby string) bool {
	p := e.cluster.Pools
	return p.Queued() > 0 && p.Crowded(e.session.client.request(), e.cluster.State().Primary, standby)
}

// anyStandby picks a standby for a session that cannot start on the primary. It returns "" if no standby is
// usable or the configuration sends all reads to the primary.
func (e *sessionEnv) anyStandby() string {
	cfg := &e.cluster.Settings().Balance
	r := e.cluster.Routing.Load()
	if r == nil || cfg.Mode == lb.ModeOff || cfg.Consistency == lb.ConsistencyPrimary {
		return ""
	}
	return e.keepOrPickStandby(r, "")
}

// keepOrPickStandby returns the standby to which the session is redirected, or else attached, its current standby, if that
// still takes reads. Otherwise it picks a standby by weight. It returns "" if none is usable.
func (e *sessionEnv) keepOrPickStandby(r *upstream.Routing, attached string) string {
	if e.redirectTarget != "" && e.usable(r, e.redirectTarget) {
		return e.redirectTarget
	}
	if attached != "" && e.takesReads(attached) {
		return attached
	}
	picker := &e.cluster.StandbyRoundRobin
	if e.pickedStandby {
		picker = &e.cluster.ShardRoundRobins[e.shard]
	}
	e.pickedStandby = true
	i := picker.Next(r.Standbys)
	if i >= 0 && !e.usable(r, r.Standbys[i].Name) { // this session recently failed to connect to that standby
		i = slices.IndexFunc(r.Standbys, func(c lb.Candidate) bool { return e.takesReads(c.Name) })
	}
	if i < 0 {
		return ""
	}
	return r.Standbys[i].Name
}

// takesReads reports whether the standby is usable for this session and has a positive weight.
func (e *sessionEnv) takesReads(standby string) bool {
	r := e.cluster.Routing.Load()
	return r != nil && e.usable(r, standby) &&
		slices.ContainsFunc(r.Standbys, func(c lb.Candidate) bool { return c.Name == standby && c.Weight > 0 })
}

func (e *sessionEnv) ifUsable(r *upstream.Routing, name string) string {
	if e.usable(r, name) {
		return name
	}
	return ""
}

// usable reports whether the named standby may currently serve this session's reads.
func (e *sessionEnv) usable(r *upstream.Routing, name string) bool {
	if name == e.avoided && e.time() < e.avoidedUntil {
		return false
	}
	for i := range r.Standbys {
		if r.Standbys[i].Name == name {
			return true
		}
	}
	return hasStandby(r.FarStandbys, name) && name == e.redirectTarget
}

// readBackendTime is how long a session with monotonic reads keeps reading from the same server. Switching
// often would be slow, because each move from the primary to a standby waits for a sample of WAL positions.
const readBackendTime = time.Second

// keepsReadBackend reports whether the server chosen for the previous read should also get the next one.
//
// After readBackendTime the session chooses again, unless too many other sessions have just done so. Many sessions
// spread their reads by weight without moving. If the weights of the usable servers have changed, that no longer
// holds, and the session does not wait for its turn.
func (e *sessionEnv) keepsReadBackend(cfg *lb.Config, r *upstream.Routing) bool {
	switch {
	case !e.readBackendChosen:
		return false
	case cfg.Mode == lb.ModeSession:
		return true
	case cfg.Consistency == lb.ConsistencyEventual:
		return false
	case e.time()-e.readBackendSince < int64(readBackendTime):
		return true
	case e.readBackendWeights != weightsOf(r), e.cluster.ReadMoves.Allow(e.time()):
		return false
	}
	e.readBackendSince = e.time()
	return true
}

// weights holds the weight of the primary and the total weight of the usable standbys.
type weights struct{ primary, standbys int32 }

func weightsOf(r *upstream.Routing) weights {
	return weights{int32(r.PrimaryWeight), int32(r.StandbyWeight)}
}

// setReadBackend records name as the server for the session's reads and returns it. An empty name means the
// primary.
func (e *sessionEnv) setReadBackend(r *upstream.Routing, name string) string {
	e.readBackendChosen, e.readBackend, e.readBackendSince, e.readBackendWeights = true, name, e.time(), weightsOf(r)
	return name
}

// avoid stops the session from using the named standby for standbyAvoidTime.
func (e *sessionEnv) avoid(backend string) {
	e.avoided, e.avoidedUntil = backend, e.time()+int64(standbyAvoidTime)
}

// AvoidStandby implements core.Env.
func (e *sessionEnv) AvoidStandby(standby string) { e.avoid(standby) }
