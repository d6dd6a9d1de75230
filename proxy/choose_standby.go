package proxy

import (
	"cmp"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/lb"
)

// Choose picks the server of a read: by redirect, else by weight.
func (e *sessionEnv) Choose(attached string, hint lb.Target) string {
	cfg := &e.shared.cfg.Load().Balance
	r := e.shared.routing.Load()
	e.updateRedirect()
	switch {
	case e.session.client.readOnly:
		return "" // what is in slot Primary, see read_only.go
	case r == nil || cfg.Mode == lb.ModeOff || cfg.Consistency == lb.ConsistencyPrimary:
		return ""
	case r.primary != primaryOpen, e.session.mu.draining, // a session may know of a pause before the routing does
		hint == lb.ToStandby, e.redirectTarget == "standby":
		return e.keepOrPickStandby(r, attached)
	case e.redirectTarget == "primary":
		return ""
	case e.redirectTarget != "":
		return e.ifUsable(r, e.redirectTarget)
	case e.keepsReadBackend(cfg) && (e.readBackend == "" || e.usable(r, e.readBackend)):
		return e.readBackend
	case !e.readBackendChosen:
		// Among all new sessions each server gets its share exactly.
		if i := e.shared.roundRobin.Next(r.all); i >= 0 && !r.all[i].Primary {
			return e.setReadBackend(e.ifUsable(r, r.all[i].Name))
		}
		return e.setReadBackend("")
	case e.rotation.Primary(r.primaryWeight, r.standbyWeight):
		return e.setReadBackend("")
	}
	return e.setReadBackend(e.keepOrPickStandby(r, cmp.Or(attached, e.readBackend)))
}

// LongPoolWait reports that a session which went from that standby to the primary would wait
// in a long queue for one of them.
func (e *sessionEnv) LongPoolWait(standby string) bool {
	p := e.shared.pools
	return p.Queued() > 0 && p.Crowded(e.session.client.request(), e.shared.cluster.State().Primary, standby)
}

// anyStandby picks a standby for a session that cannot start on the primary; ""
// there is none, or reads go to the primary only.
func (e *sessionEnv) anyStandby() string {
	cfg := &e.shared.cfg.Load().Balance
	r := e.shared.routing.Load()
	if r == nil || cfg.Mode == lb.ModeOff || cfg.Consistency == lb.ConsistencyPrimary {
		return ""
	}
	return e.keepOrPickStandby(r, "")
}

// someStandby keeps the session's standby, or picks another one by weight; "" there
// is none.
func (e *sessionEnv) keepOrPickStandby(r *routing, attached string) string {
	if attached != "" && e.usable(r, attached) {
		return attached
	}
	i := e.shared.standbyRoundRobin.Next(r.standbys)
	if i >= 0 && !e.usable(r, r.standbys[i].Name) { // it has just refused the session
		i = slices.IndexFunc(r.standbys, func(c lb.Candidate) bool { return e.takesReads(c.Name) })
	}
	if i < 0 {
		return ""
	}
	return r.standbys[i].Name
}

// takesReads reports that a standby has a weight and may get reads of this session now.
func (e *sessionEnv) takesReads(standby string) bool {
	r := e.shared.routing.Load()
	return r != nil && e.usable(r, standby) &&
		slices.ContainsFunc(r.standbys, func(c lb.Candidate) bool { return c.Name == standby && c.Weight > 0 })
}

func (e *sessionEnv) ifUsable(r *routing, name string) string {
	if e.usable(r, name) {
		return name
	}
	return ""
}

// usable reports that a standby may get reads of this session now.
func (e *sessionEnv) usable(r *routing, name string) bool {
	if name == e.avoided && e.time() < e.avoidedUntil {
		return false
	}
	for i := range r.standbys {
		if r.standbys[i].Name == name {
			return true
		}
	}
	return false
}

// homeTime is for how long a session that must not go back in time reads from the
// same server: to come back from the primary costs a wait for a sample.
const readBackendTime = time.Second

// atHome reports that the choice made last still holds.
func (e *sessionEnv) keepsReadBackend(cfg *lb.Config) bool {
	switch {
	case !e.readBackendChosen:
		return false
	case cfg.Mode == lb.ModeSession:
		return true
	case cfg.Consistency == lb.ConsistencyEventual:
		return false
	}
	return e.time()-e.readBackendSince < int64(readBackendTime)
}

// chooseHome makes a server the session's home; "" is the primary.
func (e *sessionEnv) setReadBackend(name string) string {
	e.readBackendChosen, e.readBackend, e.readBackendSince = true, name, e.time()
	return name
}

// avoid keeps the session from trying a standby again at once.
func (e *sessionEnv) avoid(backend string) {
	e.avoided, e.avoidedUntil = backend, e.time()+int64(standbyAvoidTime)
}
