package session

import (
	"encoding/binary"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// serverStatement is a named prepared statement on a server.
type serverStatement struct {
	version uint64
	used    uint64 // server.uses of its last use
	// settingsDiffer: it has a shared name, but was prepared or used under other settings than that stands
	// for. It may mean something else. No other session meets it.
	settingsDiffer bool
	// learner is the session's statement whose Parse has put it there, until the server has described it (describeLearn). An
	// older one of the same name may have another result.
	undescribed *statement
}

// renaming are the effects of SQL behind which the names of prepared statements may stand for others.
const renamingEffects = lb.EffectPrepare | lb.EffectDeallocate | lb.EffectDiscardAll | lb.EffectUnknownInSession

func (s *server) version(name string) uint64 {
	if name == "" {
		return s.unnamed
	}
	if st := s.names[name]; st != nil {
		return st.version
	}
	return 0
}

// setVersion notes which statement the server has under a name; 0: none.
func (s *server) setVersion(name string, v uint64) {
	if name == "" {
		s.unnamed = v
		return
	}
	if old := s.names[name]; old != nil {
		if old.version == v {
			return
		}
		delete(s.names, name)
		delete(s.shared, name)
		s.countUnshared(name, old, -1)
	}
	if v == 0 {
		return
	}
	if s.names == nil {
		s.names = make(map[string]*serverStatement)
	}
	s.uses++
	st := &serverStatement{version: v, used: s.uses}
	s.names[name] = st
	if isShared(name) {
		if s.shared == nil {
			s.shared = make(map[string]*serverStatement)
		}
		s.shared[name] = st
	}
	s.countUnshared(name, st, 1)
}

// outdate notes that the server's statement of that name is not what its version says. What is in flight may put another one
// there, and fail.
func (s *server) invalidate(name string, version uint64) {
	if version == 0 {
		return
	}
	if s.version(name) == version {
		s.setVersion(name, staleVersion)
	}
	for i := s.head; i < len(s.responses); i++ {
		if e := &s.responses[i]; e.named && e.name == name && e.prevVersion == version {
			e.prevVersion = staleVersion
		}
	}
}

// countUnshared adds by to the count of unshared statements, if this one is unshared.
func (s *server) countUnshared(name string, st *serverStatement, by int) {
	if st.unshared(name) {
		s.unshared += by
	}
}

func (st *serverStatement) unshared(name string) bool { return st.settingsDiffer || !isShared(name) }

// markSettingsDiffer marks a statement as prepared under other settings than its name stands for.
func (s *server) markSettingsDiffer(name string) {
	if st := s.names[name]; st != nil && !st.settingsDiffer {
		s.countUnshared(name, st, -1)
		st.settingsDiffer = true
		s.countUnshared(name, st, 1)
	}
}

// has reports that the server has that version of a statement, and notes a use of it.
func (s *server) has(name string, version uint64) bool {
	if name == "" {
		return s.unnamed == version
	}
	st := s.names[name]
	if st == nil || st.version != version {
		return false
	}
	s.uses++
	st.used = s.uses
	return true
}

// leastRecentlyUsed returns the statement whose last use was longest ago, of those with a name that Statements
// has given.
func (s *server) leastRecentlyUsed() (name string) {
	least := ^uint64(0)
	for other, st := range s.shared {
		if st.used < least {
			name, least = other, st.used
		}
	}
	return name
}

// deallocated is called when the server has dropped a statement, "": all of them. Statements that are
// prepared behind that in flight stay.
func (s *server) deallocated(name string) {
	s.undoVersions()
	if name == "" {
		s.names, s.shared = nil, nil
		s.unshared = 0
	} else {
		s.setVersion(name, 0)
	}
	s.redoVersions()
}

// undoVersions takes the versions back to what the server has answered. redoVersions applies what is in
// flight again.
func (s *server) undoVersions() {
	for i := len(s.responses) - 1; i >= s.head; i-- {
		if e := &s.responses[i]; e.named && s.version(e.name) != e.prevVersion {
			if s.setVersion(e.name, e.prevVersion); isShared(e.name) {
				s.markSettingsDiffer(e.name) // it may have been marked before
			}
		}
	}
}

func (s *server) redoVersions() {
	for i := s.head; i < len(s.responses); i++ {
		e := &s.responses[i]
		if e.kind == pgwire.Query {
			s.unnamed = 0
		}
		if !e.named {
			continue
		}
		e.prevVersion = s.version(e.name)
		if e.st != nil {
			s.setVersion(e.name, e.st.version)
		} else {
			s.setVersion(e.name, 0)
		}
		if e.settingsDiffer {
			s.markSettingsDiffer(e.name)
		}
		s.awaitDescription(e)
	}
}

// awaitDescription notes a Parse of which the result is not known yet.
func (s *server) awaitDescription(e *pendingResponse) {
	if st := s.names[e.name]; st != nil && e.kind == pgwire.Parse && e.reason == describeLearn {
		st.undescribed = e.st
	}
}

// reserveName makes a name on the server free or taken, as it is in the session, so that the server
// itself raises the right error for a new statement of that name. If it is taken, the statement there
// is empty: the real one may be impossible to prepare by now.
func (s *server) reserveName(name string, st *statement) {
	switch {
	case st == nil:
		s.closeStatement(name)
	case s.version(name) == 0:
		s.inject(pgwire.AppendParse(nil, name, "", nil), pendingResponse{kind: pgwire.Parse, st: reservedName, named: true, name: name})
		s.setVersion(name, staleVersion)
		s.markDirty(connResettable)
	}
}

// reservedName is the empty statement that takes a name.
var reservedName = &statement{version: staleVersion}

// closeStatement closes the server's statement of that name, if there is one.
func (s *server) closeStatement(name string) {
	if have := s.version(name); have != 0 {
		s.inject(pgwire.AppendClose(nil, 'S', name), pendingResponse{kind: pgwire.Close, named: true, name: name, prevVersion: have})
		s.setVersion(name, 0)
	}
}

// prepareSQL runs a PREPARE of the session again, by the extended protocol, since a Query would end a batch. why: see reprepare.
func (s *server) prepareSQL(name string, st *statement, why describeReason) {
	s.markDirty(connResettable)
	const own = "pgproxy" // name of the statement that runs the PREPARE, and of its portal
	s.closeStatement(name)
	s.inject(pgwire.AppendClose(nil, 'S', own), pendingResponse{kind: pgwire.Close}) // left over if an earlier one has failed
	s.inject(pgwire.AppendParse(nil, own, string(st.sql), nil), pendingResponse{kind: pgwire.Parse})
	s.inject(pgwire.AppendMessage(nil, pgwire.Bind, []byte(own+"\x00"+own+"\x00\x00\x00\x00\x00\x00\x00")), pendingResponse{kind: pgwire.Bind})
	s.inject(pgwire.AppendMessage(nil, pgwire.Execute, []byte(own+"\x00\x00\x00\x00\x00")), pendingResponse{kind: pgwire.Execute, st: st, named: true, name: name, reason: why})
	s.inject(pgwire.AppendClose(nil, 'P', own), pendingResponse{kind: pgwire.Close})
	s.inject(pgwire.AppendClose(nil, 'S', own), pendingResponse{kind: pgwire.Close})
	s.setVersion(name, st.version)
}

// markStale has the standby prepare these shared statements again the next time.
func (s *server) markStale(messages []message) {
	for i := range messages {
		if st := messages[i].st; st != nil && st.shared != nil {
			s.invalidate(st.shared.name, s.version(st.shared.name))
		}
	}
}

// parameters notes a ParameterDescription. The RowDescription or NoData follows.
func (s *server) noteParameterTypes(body []byte) {
	s.types = s.types[:0]
	if len(body) >= 2 && len(body) == 2+4*int(binary.BigEndian.Uint16(body)) { // else the start of a large one
		s.types = append(s.types, body...)
	}
}
