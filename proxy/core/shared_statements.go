package core

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// Statements is the store of prepared statements that sessions in transaction mode share. A query string has
// the same name on all server connections, so that a connection does not need a separate copy for each
// session. The same string gets a different name under different settings that affect parsing. Statements is
// safe for concurrent use.
//
// A schema change can change the meaning of a query string. If its parameter types or result columns change,
// it becomes a different statement with a different name. A session therefore always gets the statement that
// its own Parse produced.
type Statements struct {
	last atomic.Uint64 // highest version allocated so far

	mu struct {
		sync.Mutex
		// byText finds the most recently parsed statement for a query string and the settings that affect
		// parsing. byDescription finds a statement by these and also by its parameter types and result
		// columns.
		byText, byDescription map[statementKey]*sharedStatement
		bytes                 int
	}
}

// statementKey is a hash of the properties that identify a shared statement.
type statementKey [sha256.Size]byte

// sharedStatement is a prepared statement with a server-side name that pgproxy chose. It is immutable.
type sharedStatement struct {
	name    string
	version uint64
	// parse is the Parse message that prepares the statement. It includes the parameter types after they are
	// known.
	parse []byte
	description
	// parseKey identifies the settings, such as search_path, under which the statement was parsed. It is
	// unknownSettings for a statement that is private to one session.
	parseKey string
	// textKey is the statement's key in byText, and descriptionKey is its key in byDescription.
	textKey, descriptionKey statementKey
}

// size returns the statement's memory use in bytes.
func (s *sharedStatement) size() int { return len(s.parse) + len(s.parseKey) + sharedOverhead }

// sharedPrefix is the prefix of shared statement names. Client statements whose names have this prefix may
// conflict with them.
const sharedPrefix = "pgproxy_"

// maxShared limits the memory of Statements, in bytes. An evicted statement gets a new name when it is
// prepared again.
const maxShared = 64 << 20

// sharedOverhead is the memory that an entry uses in addition to its Parse message and parse key, in bytes.
const sharedOverhead = 256

// NewStatements returns an empty store.
func NewStatements() *Statements {
	t := &Statements{}
	t.mu.byText = make(map[statementKey]*sharedStatement)
	t.mu.byDescription = make(map[statementKey]*sharedStatement)
	return t
}

// versionBlock is the number of statement versions that a session reserves at a time.
const versionBlock = 1024

// nextBlock reserves a block of statement versions and returns the first one.
func (ss *Statements) nextBlock() uint64 { return ss.last.Add(versionBlock) - versionBlock + 1 }

// get returns the shared statement for a complete Parse message, creating it if necessary. settings
// identifies the session's settings that affect parsing, and tenant those that affect only the plan (settings.tenantKey).
// The statement's parameter types and columns come from an earlier Parse and may be out of date after a schema change;
// learn corrects them.
func (ss *Statements) get(parse []byte, settings, tenant string) *sharedStatement {
	_, rest, ok := pgwire.CString(parse[pgwire.HeaderLen:])
	if !ok {
		return nil
	}
	h := sha256.New()
	h.Write(binary.BigEndian.AppendUint64(nil, uint64(len(settings))<<32|uint64(len(tenant))))
	h.Write([]byte(settings + tenant))
	h.Write(rest)
	key := statementKey(h.Sum(nil))
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if s := ss.mu.byText[key]; s != nil {
		return s
	}
	s := newShared(parse, &sharedStatement{parseKey: settings, textKey: key, version: ss.last.Add(1)})
	ss.put(ss.mu.byText, key, s)
	return s
}

// unshare returns a statement for a complete Parse message under a new name that no other session uses. It is
// used when the settings that affect parsing are uncertain.
func (ss *Statements) unshare(parse []byte) *sharedStatement {
	return newShared(parse, &sharedStatement{parseKey: unknownSettings, version: ss.last.Add(1)})
}

// learn returns the shared statement that has the query string of s and the description d, which a server has
// just returned. If latest is true, later calls to get return that statement.
func (ss *Statements) learn(s *sharedStatement, d description, latest bool) *sharedStatement {
	if s.description == d {
		return s
	}
	if s.parseKey == unknownSettings {
		own := *s
		own.parse, own.description = withParameterTypes(s.parse, d.types), d
		return &own
	}
	h := sha256.New()
	h.Write(s.textKey[:])
	h.Write(binary.BigEndian.AppendUint64(nil, d.result))
	h.Write([]byte(d.types))
	key := statementKey(h.Sum(nil))
	ss.mu.Lock()
	defer ss.mu.Unlock()
	same := ss.mu.byDescription[key]
	// A statement that is described for the first time keeps its name. A later, different description gets a
	// new name.
	first := s.result == 0 && ss.mu.byText[s.textKey] == s
	if same == nil {
		same = &sharedStatement{parseKey: s.parseKey, textKey: s.textKey, descriptionKey: key, description: d, version: s.version}
		if !first {
			same.version = ss.last.Add(1)
		}
		same = newShared(withParameterTypes(s.parse, d.types), same)
		ss.put(ss.mu.byDescription, key, same)
	}
	if latest || first {
		ss.put(ss.mu.byText, s.textKey, same)
	}
	return same
}

// forget removes a statement that a server rejected after a schema change, so that the next Parse of the
// query string creates a new one. It is not enough to rely on learn, because a statement's description does
// not reveal every change.
func (ss *Statements) forget(s *sharedStatement) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if ss.mu.byText[s.textKey] == s {
		ss.put(ss.mu.byText, s.textKey, nil)
	}
	if ss.mu.byDescription[s.descriptionKey] == s {
		ss.put(ss.mu.byDescription, s.descriptionKey, nil)
	}
}

// put stores s under key, or deletes the entry if s is nil. It evicts arbitrary entries to stay within
// maxShared.
func (ss *Statements) put(all map[statementKey]*sharedStatement, key statementKey, s *sharedStatement) {
	if old := all[key]; old != nil {
		ss.mu.bytes -= old.size()
		delete(all, key)
	}
	if s == nil {
		return
	}
	for _, m := range []map[statementKey]*sharedStatement{ss.mu.byDescription, ss.mu.byText} {
		for other, old := range m {
			if ss.mu.bytes+s.size() <= maxShared {
				break
			}
			delete(m, other)
			ss.mu.bytes -= old.size()
		}
	}
	all[key] = s
	ss.mu.bytes += s.size()
}

// newShared sets the name and Parse message of s, and returns s.
func newShared(parse []byte, s *sharedStatement) *sharedStatement {
	s.name = sharedPrefix + strconv.FormatUint(s.version, 36)
	s.parse = parseAs(parse, s.name)
	return s
}

// parseAs returns a copy of the Parse message with the statement name replaced by name.
func parseAs(parse []byte, name string) []byte {
	old, rest, ok := pgwire.CString(parse[pgwire.HeaderLen:])
	if !ok {
		panic("BUG: a retained Parse message has no statement name")
	}
	size := len(parse) - len(old) + len(name)
	out := binary.BigEndian.AppendUint32(append(make([]byte, 0, size), pgwire.Parse), uint32(size-1))
	return append(append(append(out, name...), 0), rest...)
}

// bindTo rewrites the start of a Bind message so that it refers to the statement called name. It appends the
// new start to dst and returns the result. cut is the number of leading bytes of b that the new start
// replaces. b may be only the beginning of a large message, whose total size is n.
func bindTo(dst, b []byte, n int, name string) (text []byte, cut int) {
	portal, rest, _ := pgwire.CString(b[pgwire.HeaderLen:])
	old, _, _ := pgwire.CString(rest)
	cut = pgwire.HeaderLen + len(portal) + 1 + len(old) + 1
	text = append(dst, b[0])
	text = binary.BigEndian.AppendUint32(text, uint32(n-1-len(old)+len(name)))
	text = append(append(text, portal...), 0)
	return append(append(text, name...), 0), cut
}

// clientBindError rewrites the error for a failed Bind, replacing the shared statement name with the client's
// name. It returns nil if the error does not contain the shared name or is truncated.
func clientBindError(e *pendingResponse, body []byte) []byte {
	if e.kind != pgwire.Bind || e.st == nil || e.st.shared == nil {
		return nil
	}
	own := bytes.Replace(body, []byte(`"`+e.st.shared.name+`"`), []byte(`"`+e.st.name+`"`), 1)
	if bytes.Equal(own, body) || !bytes.HasSuffix(body, []byte{0, 0}) {
		return nil
	}
	return pgwire.AppendMessage(nil, pgwire.ErrorResponse, own)
}

// isShared reports whether name has the prefix of the names that Statements generates.
func isShared(name string) bool { return strings.HasPrefix(name, sharedPrefix) }
