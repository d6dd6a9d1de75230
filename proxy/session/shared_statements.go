package session

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/pgproxy/pgproxy/internal/pgwire"
)

// Statements has the prepared statements of all sessions in transaction mode. The same text has one name on
// all server connections, so that each connection parses it once, and not once for each session. It has
// another one under other settings on which its meaning depends. It is safe for concurrent use.
//
// A change of the schema can change what a text means. With other parameters or another result it is
// another statement with another name. So a session only ever gets what its own Parse has returned.
type Statements struct {
	last atomic.Uint64 // last version that was given out

	mu struct {
		sync.Mutex
		// byText has what the last Parse of a text has returned, byMeaning what a text with a certain
		// description is.
		byText, byDescription map[statementKey]*sharedStatement
		bytes                 int
	}
}

// statementKey is a hash of all that makes two statements the same.
type statementKey [sha256.Size]byte

// shared is a prepared statement with its name on the servers. It is immutable.
type sharedStatement struct {
	name    string
	version uint64
	// parse is the Parse message that prepares it. It has the types of the parameters once they are
	// known.
	parse []byte
	description
	// settings is settings.meaning of when it is prepared. unknownSettings: only one session has the
	// statement.
	parseKey string
	// text is the hash of the client's text and the settings, meaning that of these and the
	// description.
	textKey, descriptionKey statementKey
}

// size returns the memory that the statement takes, in bytes.
func (s *sharedStatement) size() int { return len(s.parse) + len(s.parseKey) + sharedOverhead }

// sharedPrefix begins the shared names. A client that uses such names itself gets conflicts.
const sharedPrefix = "pgproxy_"

// maxShared bounds the memory of Statements in bytes. A forgotten statement gets a new name when it is
// prepared again.
const maxShared = 64 << 20

// sharedOverhead is the memory of an entry beside its texts, in bytes.
const sharedOverhead = 256

// NewStatements returns an empty set.
func NewStatements() *Statements {
	t := &Statements{}
	t.mu.byText = make(map[statementKey]*sharedStatement)
	t.mu.byDescription = make(map[statementKey]*sharedStatement)
	return t
}

// block is the number of versions that a session takes at once.
const versionBlock = 1024

// nextBlock returns the first version of a new block.
func (ss *Statements) nextBlock() uint64 { return ss.last.Add(versionBlock) - versionBlock + 1 }

// get returns the shared statement for a whole Parse message under those settings (settings.meaning). Its
// description is that of the last Parse, which a change of the schema may have made wrong: see learn.
func (ss *Statements) get(parse []byte, settings string) *sharedStatement {
	_, rest, ok := pgwire.CString(parse[pgwire.HeaderLen:])
	if !ok {
		return nil
	}
	h := sha256.New()
	h.Write(binary.BigEndian.AppendUint32(nil, uint32(len(settings))))
	h.Write([]byte(settings))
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

// unshare returns a statement for a whole Parse message under settings that are not known. No other session
// gets its name.
func (ss *Statements) unshare(parse []byte) *sharedStatement {
	return newShared(parse, &sharedStatement{parseKey: unknownSettings, version: ss.last.Add(1)})
}

// learn returns the shared statement for s with the description that a server has just given. latest:
// the next Parse of the text should return the same.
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
	first := s.result == 0 && ss.mu.byText[s.textKey] == s // nobody else uses its name for something else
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

// forget is called when a server has refused the statement because of a change of the schema that its
// description may not show. The next Parse of the text makes a new one.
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

// put replaces an entry; s nil: it removes it. Other entries go if there are too many.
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

// newShared fills in the name and the Parse message of a statement.
func newShared(parse []byte, s *sharedStatement) *sharedStatement {
	s.name = sharedPrefix + strconv.FormatUint(s.version, 36)
	s.parse = parseAs(parse, s.name)
	return s
}

// parseAs returns the Parse message with another name for the statement.
func parseAs(parse []byte, name string) []byte {
	old, rest, ok := pgwire.CString(parse[pgwire.HeaderLen:])
	if !ok {
		panic("BUG: a Parse message was kept that has no name")
	}
	size := len(parse) - len(old) + len(name)
	out := binary.BigEndian.AppendUint32(append(make([]byte, 0, size), pgwire.Parse), uint32(size-1))
	return append(append(append(out, name...), 0), rest...)
}

// bindTo appends to dst what replaces the first cut bytes of a Bind message, so that it names another
// statement. b may be the start of a large message; n is the size of all of it.
func bindTo(dst, b []byte, n int, name string) (text []byte, cut int) {
	portal, rest, _ := pgwire.CString(b[pgwire.HeaderLen:])
	old, _, _ := pgwire.CString(rest)
	cut = pgwire.HeaderLen + len(portal) + 1 + len(old) + 1
	text = append(dst, b[0])
	text = binary.BigEndian.AppendUint32(text, uint32(n-1-len(old)+len(name)))
	text = append(append(text, portal...), 0)
	return append(append(text, name...), 0), cut
}

// ownBindError returns the error of a Bind that names its statement, with the name that the client has
// given it; nil: the server's error does not name it.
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

// isShared reports a name that Statements has given.
func isShared(name string) bool { return strings.HasPrefix(name, sharedPrefix) }
