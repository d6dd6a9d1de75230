package session

import (
	"bytes"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// A PL/pgSQL function whose variables have types without a schema is compiled once for each connection.
// The types are those that search_path finds then, and nothing compiles it again (lb.Traits,
// TypesByPath). So a connection on which functions may have run serves one search_path only. It ends
// with a session that has used two. In session mode it ends with its first session, because the
// search_path of the next one is not known.
//
// A transaction may change search_path while it has a connection on which other sessions have had
// functions compiled. It must not call these (hasStaleTypes). The connection is closed, and the client
// gets 40001. The session's next transactions begin on connections without compiled functions. Outside
// of a transaction the statement just runs on another connection.

// loginPath is the key of the search_path that the login gives.
const loginPath = "\x02"

// noPath is the key for a session that needs a connection without compiled functions. No connection has
// it.
const noPath = "\x03"

// pathKey returns the key of the session's search_path between its transactions.
func (own *settings) pathKey() string {
	key := loginPath
	for i := range own.entries {
		if e := &own.entries[i]; slices.ContainsFunc(e.names, affectsPath) {
			key += keySeparator + e.sql
		}
	}
	return key
}

// decidesPath reports a setting that changes where names are found. The role is one because of "$user".
func affectsPath(name string) bool {
	return name == "search_path" || name == "role" || name == sessionAuthorization
}

// compiles reports that a statement may call functions whose types depend on search_path. v nil: it may
// do anything.
func mayCompile(v *lb.Verdict) bool { return mayCallFunctions(v) && (v == nil || !v.Untyped) }

// hidesPath reports a statement behind which pathKey may be wrong.
func obscuresPath(v *lb.Verdict) bool {
	return v.Effects&(lb.EffectMayChangeState|lb.EffectUnknownInSession) != 0 || v.Asks && slices.ContainsFunc(v.AskedSettings, affectsPath)
}

// hasStaleTypes reports that the queued messages must not run on the connection in that slot, because
// functions were compiled there for another search_path. It also sets wantsUncompiled for the next
// connection. base is the input that the messages are in.
func (pl *router) hasStaleTypes(slot Slot, base []byte) bool {
	s := pl.exchange.conn(slot)
	moved := s.movedPath || pl.settings.pathUnknown()
	begins := !pl.input.queued[len(pl.input.queued)-1].endsBatch()
	apart, stale := false, false
	for i := range pl.input.queued {
		m := &pl.input.queued[i]
		v := m.verdict
		switch m.typ {
		case pgwire.Bind: // its planning may call functions, too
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
	// Behind a statement that hides the search_path the session could not change its connection any
	// more.
	return stale || apart && s.inheritsTypes && s.tx == pgwire.TxIdle && !pl.input.batch.begun() && !pl.settings.pinned(pinBound)
}

// wantsUntyped reports that the session needs a connection without compiled functions. noteMovedPath is called when a transaction
// has to leave its connection for its search_path.
func (pl *router) needsUncompiled() bool { return pl.wantsUncompiled }
func (pl *router) noteMovedPath()        { pl.movesPath = true }

// pathUnknown reports that the session may have another search_path than pathKey tells.
func (own *settings) pathUnknown() bool {
	return own.pins&(pinUnknown|pinUnclassified) != 0 || slices.ContainsFunc(own.query.settings, affectsPath)
}

// setsPath reports a SET or RESET that may change search_path.
func (own *settings) setsPath(v *lb.Verdict, sql []byte) bool {
	switch {
	case v.Effects&(lb.EffectResetAll|lb.EffectDiscardAll) != 0 && own.pathKey() != loginPath:
		return true
	case v.Effects&(lb.EffectSet|lb.EffectSetLocal) != 0:
		text := string(bytes.ToLower(sql))
		return slices.ContainsFunc([]string{"search_path", "schema", "role", "authorization", `\`, "u&"}, func(word string) bool {
			return strings.Contains(text, word)
		})
	}
	return false
}

// movesPath reports a message that may change search_path. v is the verdict on its statement, base the
// input that it is in.
func (own *settings) movesPath(m *message, v *lb.Verdict, base []byte) bool {
	const sets = lb.EffectSet | lb.EffectSetLocal | lb.EffectResetAll | lb.EffectDiscardAll | lb.EffectSetConfig
	switch {
	case v.MovesPath || obscuresPath(v):
		return true
	case v.Effects&sets == 0:
		return false
	}
	sql := m.sqlText(base)
	if v.Effects&lb.EffectSetConfig == 0 {
		return own.setsPath(v, sql)
	}
	changes, ok := m.st.setConfig(own.env, sql)
	return !ok || own.setsPath(v, sql) || slices.ContainsFunc(changes, func(change lb.ConfigChange) bool { return affectsPath(change.Name) })
}

// noteCompiled is called when a statement is sent that may have functions compiled for that search_path. moved: it may find
// them by another one.
func (s *server) noteCompiled(path string, moved bool) {
	if s.path == "" {
		s.path = path
	}
	if s.path != path || s.movedPath || moved {
		s.markDirty(connUnusable)
	}
}
