package core

import (
	"encoding/binary"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// serverStatement is a named prepared statement on a server connection.
type serverStatement struct {
	version uint64
	used    uint64 // value of the connection's use counter at the last use, for LRU eviction
	// settingsDiffer is true if the statement has a name that sessions share, but was prepared or used under
	// different settings. A shared name represents a query string together with the settings that affect
	// parsing, such as search_path. This copy may mean something else, so it is closed before another session
	// gets the connection.
	settingsDiffer bool
	// undescribed is the client statement whose Parse created this entry. It is set until the server's
	// description arrives. Until then, other client statements with the same server-side name must not use
	// the entry, because its result columns may differ from theirs.
	undescribed *statement
	auto        *autoStatement // nil unless the core has prepared the statement for plain reads
}

// version returns the version of the statement that the server has under name, or 0 if it has none.
func (s *server) version(name string) uint64 {
	if name == "" {
		return s.unnamed
	}
	if st := s.names[name]; st != nil {
		return st.version
	}
	return 0
}

// setVersion records which statement version the server has under name. Version 0 removes the name.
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

// invalidate marks the server's prepared statement called name as out of date if it has the given version, so
// that it is prepared again on its next use. It also updates the pending responses, so that the failure of a
// message in flight does not restore that version.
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

// countUnshared updates the count of statements that must be closed before the connection is released, if st
// is such a statement. by is 1 when st is added and -1 when it is removed.
func (s *server) countUnshared(name string, st *serverStatement, by int) {
	if st.unshared(name) {
		s.unshared += by
	}
}

func (st *serverStatement) unshared(name string) bool { return st.settingsDiffer || !isShared(name) }

// markSettingsDiffer records that a shared statement was prepared or used under other settings, such as
// search_path, than those its name represents. The statement is then closed before another session gets the
// connection.
func (s *server) markSettingsDiffer(name string) {
	if st := s.names[name]; st != nil && !st.settingsDiffer {
		s.countUnshared(name, st, -1)
		st.settingsDiffer = true
		s.countUnshared(name, st, 1)
	}
}

// has reports whether the server has the given version of a statement under name. If so, it records the use
// for LRU eviction.
func (s *server) has(name string, version uint64) bool {
	if name == "" {
		return s.unnamed == version
	}
	st := s.names[name]
	if st == nil || st.version != version {
		return false
	}
	s.noteUse(st)
	return true
}

// noteUse makes st the most recently used statement of the connection.
func (s *server) noteUse(st *serverStatement) {
	s.uses++
	st.used = s.uses
}

// leastRecentlyUsed returns the name of the least recently used shared statement on the connection.
func (s *server) leastRecentlyUsed() (name string) {
	least := ^uint64(0)
	for other, st := range s.shared {
		if st.used < least {
			name, least = other, st.used
		}
	}
	return name
}

// HasCheck reports whether the connection has the statement that the pool prepares for checking the schema. NoteCheck records
// that it has.
func (state *ConnState) HasCheck() bool { return state.hasCheck }
func (state *ConnState) NoteCheck()     { state.hasCheck = true }

// deallocated records that the server has dropped the named statement, or all named statements if name is "".
// Statements created by later messages in flight are kept.
func (s *server) deallocated(name string) {
	s.undoVersions()
	if name == "" {
		s.names, s.shared = nil, nil
		s.unshared, s.hasCheck = 0, false
	} else {
		s.setVersion(name, 0)
	}
	s.redoVersions()
}

// undoVersions reverts the record of the server's prepared statements to the state that the server has
// confirmed, by undoing the changes of the messages in flight. redoVersions applies those changes again.
func (s *server) undoVersions() {
	for i := len(s.responses) - 1; i >= s.head; i-- {
		if e := &s.responses[i]; e.named && s.version(e.name) != e.prevVersion {
			if s.setVersion(e.name, e.prevVersion); isShared(e.name) {
				// It is no longer known under which settings the restored statement was prepared, so assume
				// that they differed.
				s.markSettingsDiffer(e.name)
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

// awaitDescription marks the statement created by a Parse as not yet described, if an internal Describe
// follows the Parse.
func (s *server) awaitDescription(e *pendingResponse) {
	if st := s.names[e.name]; st != nil && e.kind == pgwire.Parse && e.reason == describeLearn {
		st.undescribed = e.st
	}
}

// reserveName makes the server agree with the session on whether a prepared statement called name exists. The
// server then raises the correct error itself, for example for a duplicate name. st is the session's
// statement of that name. If st is nil, the server's statement is closed. Otherwise, if the server lacks the
// name, an empty statement is prepared under it. The real one is not used, because it may no longer be valid.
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

// reservedName is the empty placeholder statement that reserveName prepares.
var reservedName = &statement{version: staleVersion}

// closeStatement sends an internal Close for the named statement, if the server has it.
func (s *server) closeStatement(name string) {
	if have := s.version(name); have != 0 {
		s.inject(pgwire.AppendClose(nil, 'S', name), pendingResponse{kind: pgwire.Close, named: true, name: name, prevVersion: have})
		s.setVersion(name, 0)
	}
}

// prepareSQL runs one of the session's PREPARE commands again. It uses the extended protocol, because a Query
// would end the current batch. why is the reason for the Describe that follows, or describeNone.
func (s *server) prepareSQL(name string, st *statement, why describeReason) {
	s.markDirty(connResettable)
	const own = "pgproxy" // name of the temporary statement and portal that run the PREPARE
	s.closeStatement(name)
	// Close the temporary statement first, because a failed earlier attempt may have left it behind.
	s.inject(pgwire.AppendClose(nil, 'S', own), pendingResponse{kind: pgwire.Close})
	s.inject(pgwire.AppendParse(nil, own, string(st.sql), nil), pendingResponse{kind: pgwire.Parse})
	s.inject(pgwire.AppendMessage(nil, pgwire.Bind, []byte(own+"\x00"+own+"\x00\x00\x00\x00\x00\x00\x00")), pendingResponse{kind: pgwire.Bind})
	s.inject(pgwire.AppendMessage(nil, pgwire.Execute, []byte(own+"\x00\x00\x00\x00\x00")), pendingResponse{kind: pgwire.Execute, st: st, named: true, name: name, reason: why})
	s.inject(pgwire.AppendClose(nil, 'P', own), pendingResponse{kind: pgwire.Close})
	s.inject(pgwire.AppendClose(nil, 'S', own), pendingResponse{kind: pgwire.Close})
	s.setVersion(name, st.version)
}

// markStale invalidates the shared statements that the messages use, so that they are prepared again on their
// next use on this connection.
func (s *server) markStale(messages []message) {
	for i := range messages {
		if st := messages[i].st; st != nil && st.shared != nil {
			s.invalidate(st.shared.name, s.version(st.shared.name))
		}
	}
}

// noteParameterTypes saves a ParameterDescription until the following RowDescription or NoData arrives.
func (s *server) noteParameterTypes(body []byte) {
	s.types = s.types[:0]
	if len(body) >= 2 && len(body) == 2+4*int(binary.BigEndian.Uint16(body)) { // ignore a truncated message
		s.types = append(s.types, body...)
	}
}
