package proxy

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
)

// NoteExport implements core.Env.
func (e *sessionEnv) NoteExport(id, backend string) bool {
	if e.exports == nil {
		e.exports = new(upstream.Exports)
	}
	return e.database.Snapshots.Add(e.exports, id, backend)
}

// forgetExports forgets the snapshots that the session has exported, unless their transaction is still open. s.mu must be held.
func (s *clientSession) forgetExports() {
	if e := s.env; e.exports != nil && (s.over() || !s.mu.core.InTransaction() && s.mu.core.Busy() == core.None) {
		e.database.Snapshots.Remove(e.exports)
		e.exports = nil
	}
}

// SnapshotServer implements core.Env.
func (e *sessionEnv) SnapshotServer(id string) string {
	if b := e.session.importServer(e.database.Snapshots.Server(id)); b != nil {
		return b.Name
	}
	return ""
}

// importServer returns the named server if the session may go there to import a snapshot. Weights and lag do not matter,
// because no other server can run that transaction. s.mu must be held.
func (s *clientSession) importServer(name string) *cluster.Backend {
	state := s.cluster.State()
	switch {
	case name == "" || name == s.env.avoided && s.env.time() < s.env.avoidedUntil:
		return nil
	case name != state.Primary:
		return state.UpStandby(name)
	case !s.client.readOnly || state.PrimaryBlocked() || s.upstream.server.cfg.Load().standbysOnly(s.client):
		return nil
	}
	return state.UpPrimary()
}

// BackendIndex implements core.Env.
func (e *sessionEnv) BackendIndex(backend string) int {
	return slices.IndexFunc(e.cluster.State().Backends, func(b cluster.Backend) bool { return b.Name == backend })
}
