package cluster

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// Restart is the progress of pgproxy restart. It stays in the State after an interruption, so that the next
// run can continue. The leader and the agents finish the step that has begun, but begin another one only after
// a minor update.
type Restart struct {
	ID    uint64    `json:"id"` // epoch at which the current run began; never reused
	Since time.Time `json:"since"`
	Due   []string  `json:"due,omitempty"` // backends that have not been restarted yet
	// Node is the only server that the operator has asked to restart, or "". It requires Release140.
	Node string `json:"node,omitempty"`
	// Standby is the standby that is being restarted, or "". Request is the epoch at which the last restart
	// of a standby was requested, and Failed is the reason why that restart failed.
	Standby string `json:"standby,omitempty"`
	Request uint64 `json:"request,omitempty"`
	Failed  string `json:"failed,omitempty"`
	// Updated is the server whose restart the leader has last ordered after a minor update. It is empty in an
	// operator's run, and requires Release130.
	Updated string `json:"updated,omitempty"`
}

// resumeWithin is how long the progress of an interrupted restart remains valid. After that, the next
// command is probably meant for another purpose, and begins again.
const resumeWithin = 24 * time.Hour

// Resumable reports whether pgproxy restart would continue the run r, which may be nil.
func (r *Restart) Resumable(now time.Time) bool {
	return r != nil && !r.AfterUpdate() && now.Sub(r.Since) < resumeWithin
}

// RestartResult is an agent's report that it has handled the request with the ID Restart.Request.
type RestartResult struct {
	Request uint64 `json:"request"`
	Failed  string `json:"failed,omitempty"` // empty if the server was restarted
}

// Restarting reports whether the named standby is out of service for pgproxy restart.
func (s *State) Restarting(name string) bool {
	return s.Restart != nil && name != "" && s.Restart.Standby == name
}

// RestartingStandby reports whether any standby is out of service for pgproxy restart.
func (s *State) RestartingStandby() bool { return s.Restart != nil && s.Restart.Standby != "" }

// InPlace reports whether the operation restarts the primary instead of replacing it. That is a switchover
// whose target is the primary itself, and it always continues from PhaseStop to PhaseRestart.
func (o *Operation) InPlace() bool { return o.Kind == Switchover && o.Target == o.Old }

// mayRestartInPlace reports whether a run of restarts is under way that may restart the primary without a switchover. On a
// DRBD disk, only the run after a minor update may.
func (s *State) mayRestartInPlace(primary string) bool {
	if s.Restart == nil {
		return false
	}
	return !s.OnDisk(primary) || s.Restart.AfterUpdate()
}

// planRestart begins a run of pgproxy restart, which supersedes any earlier run, or ends the run.
func (e *edit) planRestart(c Command) error {
	switch {
	case e.Restart != nil && e.Restart.Standby != "":
		return fmt.Errorf("%s is being restarted", e.Restart.Standby)
	case !c.Off:
		e.addEvent(Event{Kind: EventRestartBegins, Reason: c.Reason, Cause: c.Cause})
		e.Restart = &Restart{ID: e.Epoch, Since: e.at, Due: slices.Clone(c.Due)}
		if e.Format >= Release140 {
			e.Restart.Node = c.Backend
		}
	case e.Restart != nil && c.Forced && e.Format >= Release140:
		e.addEvent(Event{Kind: EventRestartCanceled, Reason: c.Reason, Cause: c.Cause})
		e.Restart = nil
	case e.Restart != nil:
		e.addEvent(Event{Kind: EventRestartEnded, Reason: c.Reason, Cause: c.Cause})
		e.Restart = nil
	}
	return nil
}

// restartableStandby reports whether b may be restarted as a standby. A standby that cannot stream after an update does
// not become up without that restart.
func (s *State) restartableStandby(b *Backend) bool {
	switch {
	case b.Agent == "" || b.Role != RoleStandby:
		return false
	case b.Status == StatusUp:
		return true
	}
	disconnected := b.Status == StatusWaiting || b.Status == StatusDown
	return disconnected && !b.Rebuild && s.Format >= Release130
}

// restartStandby takes a standby out of service, so that its agent restarts it. With c.Off it records the
// result instead. The backend may have been removed by then.
func (e *edit) restartStandby(c Command) error {
	if c.Cause.Is(cause.Updated) {
		if err := e.restartAfterUpdate(c); err != nil {
			return err
		}
	}
	if e.Restart == nil {
		return errors.New("no rolling restart is in progress")
	}
	r := *e.Restart
	switch b := e.Backend(c.Backend); {
	case c.Off && !e.Restarting(c.Backend):
		return fmt.Errorf("%s is not being restarted", c.Backend)
	case c.Off:
		r.Standby, r.Failed = "", c.Reason
		if e.Restart = &r; c.Reason != "" {
			e.addEvent(Event{Kind: EventNodeRestartFailed, Backend: c.Backend, Reason: c.Reason})
			return nil
		}
		e.addEvent(Event{Kind: EventNodeRestarted, Backend: c.Backend})
		e.markRestarted(c.Backend)
	case e.Operation != nil:
		return fmt.Errorf("%s is under way", e.Operation.Kind.Indefinite())
	case r.Standby != "":
		return fmt.Errorf("%s is being restarted", r.Standby)
	case b == nil || !e.restartableStandby(b) || e.UpPrimary() == nil:
		return fmt.Errorf("%s must be a standby with an agent, and it and the primary must be up", c.Backend)
	default:
		e.setStatusAndRole(b, StatusWaiting, RoleStandby)
		e.addEvent(Event{Kind: EventNodeRestarting, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
		r.Standby, r.Request, r.Failed = b.Name, e.Epoch, ""
		e.Restart = &r
	}
	return nil
}

// markRestarted removes a backend from Restart.Due.
func (e *edit) markRestarted(name string) {
	if e.Restart == nil {
		return
	}
	r := *e.Restart
	if r.Due = slices.DeleteFunc(slices.Clone(r.Due), func(due string) bool { return due == name }); len(r.Due) == 0 {
		r.Due = nil
	}
	e.Restart = &r
}
