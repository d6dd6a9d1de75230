package auth

import (
	"container/list"
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"golang.org/x/sync/singleflight"
)

// ErrNoServer is what StoreConfig.AuthQuery returns, wrapped or not, when no
// server can be asked now.
var ErrNoServer = errors.New("no server is reachable")

// MonitorRefusedError is the same where the servers run and do not let pgproxy's own role in.
type MonitorRefusedError struct{ Why string }

func (e *MonitorRefusedError) Error() string { return "the servers refuse pgproxy's monitor: " + e.Why }

const (
	defaultQueryTimeout = 5 * time.Second
	defaultMaxEntries   = 10000
	defaultMaxQueries   = 8

	// minRefreshAge bounds what wrong passwords cost the servers: one query a
	// second for each user.
	minRefreshAge = time.Second

	// maxUserLen is NAMEDATALEN-1 of PostgreSQL, in bytes.
	maxUserLen = 63
)

// StoreConfig configures a Store.
type StoreConfig struct {
	// AuthQuery asks a server about a role. A role that does not exist is no error:
	// Role.Exists is false. ctx ends after Timeout.
	AuthQuery func(ctx context.Context, user string) (Role, error)
	TTL       time.Duration // auth.cache; 0: every login asks
	// KeyChanged is called when somebody has proved a new password of that role; nil: nobody wants to know.
	KeyChanged     func(user string)
	Timeout        time.Duration // of one query with its wait for a slot; 0: 5 s
	MaxEntries     int           // roles remembered, unknown names too; 0: 10000
	MaxAuthQueries int           // at once; 0: 8
}

// Store caches roles, those that do not exist too.
//
// Guarantees: an answer is never older than TTL; logins of one user at the same
// time share one query; at most MaxAuthQueries run at once; at most MaxEntries are
// remembered, the oldest go first; a name that no role can have is never asked for.
//
// A password that was changed is known to a login as soon as what is known of its role is newer (Present.Fresh).
// Else it is known after TTL, or to the next login after one that failed (see Invalidate).
type Store struct {
	cfg    StoreConfig
	ttl    atomic.Int64 // StoreConfig.TTL, a Duration
	flight singleflight.Group
	slots  chan struct{}
	mu     struct {
		sync.Mutex
		entries map[string]*list.Element // of order
		order   *list.List               // of cachedRole, the oldest in front
		keys    map[roleID]*roleKeys
	}
}

// cachedRole is a role and when its query began.
type cachedRole struct {
	user           string
	role           Role
	at             time.Time
	lastCredential *atomic.Pointer[Credential] // of the last one who has proved the password; nil: it is not kept
}

// credential is what logs in whoever has those keys: one for all who log in while the
// role is cached.
func (c cachedRole) credential(keys SCRAMKeys) *Credential {
	if c.lastCredential == nil {
		return newSCRAMCredential(keys)
	}
	cred := c.lastCredential.Load()
	if cred == nil || !cred.keys.known[0].equal(keys) {
		cred = newSCRAMCredential(keys)
		c.lastCredential.Store(cred)
	}
	return cred
}

// NewStore returns an empty store.
func NewStore(cfg StoreConfig) *Store {
	if cfg.Timeout <= 0 {
		cfg.Timeout = defaultQueryTimeout
	}
	if cfg.MaxEntries <= 0 {
		cfg.MaxEntries = defaultMaxEntries
	}
	if cfg.MaxAuthQueries <= 0 {
		cfg.MaxAuthQueries = defaultMaxQueries
	}
	s := &Store{cfg: cfg, slots: make(chan struct{}, cfg.MaxAuthQueries)}
	s.ttl.Store(int64(cfg.TTL))
	s.mu.entries = make(map[string]*list.Element)
	s.mu.order, s.mu.keys = list.New(), make(map[roleID]*roleKeys)
	return s
}

// SetTTL changes how long an answer is trusted, those that are cached included.
func (s *Store) SetTTL(ttl time.Duration) { s.ttl.Store(int64(ttl)) }

// Forget drops all cached roles: the auth query has become another one. One that is
// under way may still be remembered.
func (s *Store) Forget() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.mu.entries)
	s.mu.order.Init()
}

// Invalidate drops a cached role, unless it was looked up less than a second
// ago, so that the next login sees a password that was changed meanwhile. The
// exchange calls it after a wrong proof; package proxy does when a backend refuses
// the credential (28P01, ErrKeyMismatch).
func (s *Store) Invalidate(user string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e := s.mu.entries[user]; e != nil && time.Since(e.Value.(cachedRole).at) >= minRefreshAge {
		s.remove(e)
	}
}

// refresh is Invalidate and, if the verifier is another one now, true.
func (s *Store) refresh(ctx context.Context, old cachedRole, now Present) (cachedRole, bool, error) {
	if time.Since(old.at) < minRefreshAge {
		return old, false, nil
	}
	s.Invalidate(old.user)
	c, err := s.get(ctx, old.user, now)
	return c, err == nil && !c.role.Verifier.equal(old.role.Verifier), err
}

// get returns a role, from the cache if it is still the one of that name.
func (s *Store) get(ctx context.Context, user string, now Present) (cachedRole, error) {
	if !Queryable(user) {
		return cachedRole{user: user, role: Role{Name: user}, at: time.Now()}, nil
	}
	if c, ok := s.cached(user, now); ok {
		return c, nil
	}
	// The query is shared, so it must not end with the client that came first.
	detached := context.WithoutCancel(ctx)
	result := s.flight.DoChan(user, func() (any, error) { return s.query(detached, user) })
	select {
	case r := <-result:
		if r.Err != nil {
			return cachedRole{}, r.Err
		}
		return r.Val.(cachedRole), nil
	case <-ctx.Done():
		return cachedRole{}, context.Cause(ctx)
	}
}

// renew takes a role that a server has just told of.
func (s *Store) storeFresh(user string, now Present) cachedRole {
	c := cachedRole{user: user, role: *now.Fresh, at: now.Asked}
	s.mu.Lock()
	if e := s.mu.entries[user]; e != nil {
		old := e.Value.(cachedRole)
		if !c.at.After(old.at) {
			s.mu.Unlock()
			return old
		}
		if old.role.OID == c.role.OID && old.role.Verifier.equal(c.role.Verifier) {
			c.lastCredential = old.lastCredential
		}
	}
	s.mu.Unlock()
	if c.lastCredential == nil {
		c.lastCredential = new(atomic.Pointer[Credential])
	}
	s.insert(c)
	return c
}

func (s *Store) query(ctx context.Context, user string) (cachedRole, error) {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeout)
	defer cancel()
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	case <-ctx.Done():
		return cachedRole{}, errors.New("wait to send the auth query: too many are under way")
	}
	at := time.Now()
	role, err := s.cfg.AuthQuery(ctx, user)
	if err != nil {
		return cachedRole{}, err
	}
	c := cachedRole{user: user, role: role, at: at, lastCredential: new(atomic.Pointer[Credential])}
	s.insert(c)
	return c, nil
}

func (s *Store) cached(user string, now Present) (cachedRole, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.mu.entries[user]
	if e == nil {
		return cachedRole{}, false
	}
	c := e.Value.(cachedRole)
	if !s.fresh(c.at) || !now.matches(c.role) || now.CanLogin && !c.role.CanLogin { // it may have been let in since
		s.remove(e)
		return cachedRole{}, false
	}
	return c, true
}

// fresh reports that what was asked for then may still be used.
func (s *Store) fresh(at time.Time) bool { return time.Since(at) < time.Duration(s.ttl.Load()) }

// insert remembers c and forgets what is too old or too many.
func (s *Store) insert(c cachedRole) {
	c.user, c.role.Name = strings.Clone(c.user), strings.Clone(c.role.Name) // they are parts of a startup packet, which may have 10,000 bytes
	s.mu.Lock()
	defer s.mu.Unlock()
	if e := s.mu.entries[c.user]; e != nil {
		s.remove(e)
	}
	s.mu.entries[c.user] = s.mu.order.PushBack(c)
	for e := s.mu.order.Front(); e != nil; e = s.mu.order.Front() {
		if len(s.mu.entries) <= s.cfg.MaxEntries && s.fresh(e.Value.(cachedRole).at) {
			break
		}
		s.remove(e)
	}
}

// remove is called with mu held.
func (s *Store) remove(e *list.Element) {
	delete(s.mu.entries, e.Value.(cachedRole).user)
	s.mu.order.Remove(e)
}

// Queryable tells if a name may be sent to a server: one that a role can have.
func Queryable(user string) bool {
	return user != "" && len(user) <= maxUserLen && utf8.ValidString(user) && !strings.Contains(user, "\x00")
}
