package core

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// PostgreSQL compiles a PL/pgSQL function once per connection. It resolves unqualified variable types with
// the search_path at that time, and does not recompile the function when search_path changes
// (lb.Traits.TypesByPath). A connection on which such functions may have run can therefore serve only one
// search_path. If a session uses a second one there, the connection is closed instead of being reused. In
// session mode it is closed after its first session, because the next session's search_path is unknown.
//
// A session may change search_path on a connection where other sessions have compiled functions. It must not
// call those functions afterward (hasStaleTypes). Outside a transaction, the statement simply runs on another
// connection. Inside a transaction, the connection is closed and the client receives SQLSTATE 40001. The
// session's later transactions then start on connections without compiled functions.

// loginPath is the value of pathKey for a session that still has the search_path from its login.
const loginPath = "\x02"

// noPath is a placeholder for a session's search_path key (see pathKey). It matches no connection on which
// PL/pgSQL functions were compiled, so a session uses it to request a connection without any.
const noPath = "\x03"

// pathKey returns a key that identifies the session's search_path between transactions.
func (own *settings) pathKey() string {
	key := loginPath
	for i := range own.entries {
		if e := &own.entries[i]; slices.ContainsFunc(e.names, affectsPath) {
			key += keySeparator + e.sql
		}
	}
	return key
}

// affectsPath reports whether the named setting affects how names are resolved. The role does, because
// search_path may contain "$user".
func affectsPath(name string) bool {
	return name == "search_path" || name == "role" || name == sessionAuthorization
}

// mayCompile reports whether a statement may call functions whose variable types depend on search_path. A nil
// v means that the statement may do anything.
func mayCompile(v *lb.Verdict) bool { return mayCallFunctions(v) && (v == nil || !v.Untyped) }

// obscuresPath reports whether a statement may change search_path to a value that the core cannot track.
func obscuresPath(v *lb.Verdict) bool {
	return v.Effects&(lb.EffectMayChangeState|lb.EffectUnknownInSession) != 0 || v.Asks && slices.ContainsFunc(v.AskedSettings, affectsPath)
}

// hasStaleTypes reports whether the queued messages must avoid the connection in slot, because earlier
// sessions may have compiled PL/pgSQL functions there for another search_path. It also updates
// wantsUncompiled for the next connection request. base is the buffer of client input that holds the
// messages' bytes.
func (pl *router) hasStaleTypes(slot Slot, base []byte) bool {
	s := pl.exchange.conn(slot)
	moved := s.movedPath || pl.settings.pathUnknown()
	begins := !pl.input.queued[len(pl.input.queued)-1].endsBatch()
	apart, stale := false, false
	for i := range pl.input.queued {
		m := &pl.input.queued[i]
		v := m.verdict
		switch m.typ {
		case pgwire.Bind: // Bind plans the statement, which may call functions
			if m.st != nil {
				v = m.st.executed()
			}
		case pgwire.Query, pgwire.Execute, pgwire.FunctionCall:
		default:
			continue
		}
		if v != nil {
			moved = moved || pl.settings.movesPath(m, v, base)
			apart = apart || obscuresPath(v)
			begins = begins || v.Effects&lb.EffectBegin != 0
		}
		if mayCompile(v) {
			apart = apart || moved || v != nil && v.OtherPath
			stale = stale || s.inheritsTypes && (apart || s.path != pl.settings.pathKey())
		}
	}
	pl.wantsUncompiled = apart || begins && pl.movesPath || pl.wantsUncompiled && pl.exchange.busy() != None
	// Also avoid a connection with other sessions' compiled functions if the messages may switch to a
	// search_path that the core cannot track (apart). That may pin the session to its connection, so the
	// session must leave now, while it still can.
	return stale || apart && s.inheritsTypes && s.tx == pgwire.TxIdle && !pl.input.batch.begun() && !pl.settings.pinned(pinBound)
}

// needsUncompiled reports whether the session needs a connection without compiled PL/pgSQL functions.
// noteMovedPath records that the core closed the connection in the middle of a transaction or batch because
// search_path had changed.
func (pl *router) needsUncompiled() bool { return pl.wantsUncompiled }
func (pl *router) noteMovedPath()        { pl.movesPath = true }

// pathUnknown reports whether the session's actual search_path may differ from the one that the core has
// recorded.
func (own *settings) pathUnknown() bool {
	return own.pins&(pinUnknown|pinUnclassified) != 0 || slices.ContainsFunc(own.query.settings, affectsPath)
}

// setsPath reports whether the statement is a SET, RESET or DISCARD that may change search_path.
func (own *settings) setsPath(v *lb.Verdict) bool {
	return v.SetsPath || v.Effects&(lb.EffectResetAll|lb.EffectDiscardAll) != 0 && own.pathKey() != loginPath
}

// movesPath reports whether the message may change search_path. v is the analysis of the message's SQL, and
// base is the buffer of client input that holds the message's bytes.
func (own *settings) movesPath(m *message, v *lb.Verdict, base []byte) bool {
	switch {
	case v.MovesPath || obscuresPath(v) || own.setsPath(v):
		return true
	case v.Effects&lb.EffectSetConfig == 0:
		return false
	}
	changes, ok := m.st.setConfig(own.env, m.sqlText(base))
	return !ok || slices.ContainsFunc(changes, func(change lb.ConfigChange) bool { return affectsPath(change.Name) })
}

// noteCompiled records that a statement may compile PL/pgSQL functions on the connection. path identifies the
// session's search_path (see pathKey), and moved is true if the statement may use a different one. If
// functions may have been compiled under two search paths, no other session may use the connection.
func (s *server) noteCompiled(path string, moved bool) {
	if s.path == "" {
		s.path = path
	}
	if s.path != path || s.movedPath || moved {
		s.markDirty(connUnusable)
	}
}
