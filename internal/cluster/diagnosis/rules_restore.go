package diagnosis

import (
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// restoreStep returns the operator's next step in the restore that is under way.
func (s *Snapshot) restoreStep() string {
	l := s.agent(s.State.Backend(s.State.Restore.Backend))
	switch {
	case l == nil && s.Reports != nil:
		return "this server's host does not report; if it is lost, run pgproxy restore cancel --host-is-lost on another host"
	case l == nil:
	case l.RestoreNext == "begin" || l.RestoreNext == "cancel":
		return "pgproxy restore " + l.RestoreNext + " has not finished on this server's host; wait for it, or run it again"
	case l.RestoreNext == "accept" && (l.Server == cluster.ServerStarting || l.WasPrimary):
		return "inspect the recovered data on this server's host, and run pgproxy restore accept or cancel"
	case l.RestoreNext == "try" && l.Server == cluster.ServerStarting:
		return "pgproxy restore try has not succeeded yet on this server's host; wait for it, or follow its advice"
	case l.RestoreNext != "":
		return "when the backup tool has restored the files on this server's host, run pgproxy restore try"
	}
	return "end it on this server's host with pgproxy restore accept or cancel"
}

// recoverySignal finds a primary in use that has a signal file. pgproxy writes one only for a server that it takes out of use.
func recoverySignal(s *Snapshot) []Finding {
	b := s.State.UpPrimary()
	if b == nil || s.State.Operation != nil {
		return nil
	}
	if l := s.agent(b); l != nil && l.SignalFile != "" && !l.Fenced {
		return []Finding{found(Finding{Kind: "recovery_signal", Backend: b.Name}, l.SignalFile)}
	}
	return nil
}
