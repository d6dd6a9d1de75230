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

// ErrNoServer is returned by StoreConfig.AuthQuery, possibly wrapped, if no server is available for the
// query.
var ErrNoServer = errors.New("no server is reachable")

// MonitorRefusedError means that the auth query cannot run because the servers reject pgproxy's monitor role.
type MonitorRefusedError struct{ Why string }

func (e *MonitorRefusedError) Error() string {
	return "the servers refuse pgproxy's monitor role: " + e.Why
}

// NoAuthQueryError means that the auth query cannot work until an operator acts, for example because its function
// does not exist. Why is the server's message.
type NoAuthQueryError struct{ Why string }

func (e *NoAuthQueryError) Error() string {
	return "the monitor role cannot run the auth query: " + e.Why
}

const (
	defaultQueryTimeout = 5 * time.Second
	defaultMaxEntries   = 10000
	defaultMaxQueries   = 8

	// minRefreshAge is the minimum age of a cached role before a failed login triggers a new lookup. Wrong
	// passwords thus cause at most one extra query per second for each user.
	minRefreshAge = time.Second

	// maxUserLen is the maximum length of a role name in bytes (PostgreSQL's NAMEDATALEN-1).
	maxUserLen = 63
)

// StoreConfig configures a Store.
type StoreConfig struct {
	// AuthQuery looks up a role on a server. If the role does not exist, it returns a Role with Exists false
	// and no error. ctx ends after Timeout.
	AuthQuery func(ctx context.Context, user string) (Role, error)
	TTL       time.Duration // how long a role is cached (auth.cache); 0 disables the cache
	// KeyChanged is called when a client authenticates with a new password for the role. It may be nil.
	KeyChanged     func(user string)
	Timeout        time.Duration // time limit for one auth query, including queuing; 0 means 5 s
	MaxEntries     int           // limit on cached roles, including nonexistent ones; 0 means 10000
	MaxAuthQueries int           // limit on concurrent auth queries; 0 means 8
}

// Store caches the results of the auth query, including those for roles that do not exist.
//
// It guarantees the following:
//   - A cached result is used for at most TTL.
//   - Concurrent logins of one user share one query.
//   - At most MaxAuthQueries queries run concurrently.
//   - At most MaxEntries roles are cached, and the oldest are evicted first.
//   - An invalid role name is never sent to a server.
//
// A login sees a changed password at once if it has newer information in Present.Fresh, or if Present.Requery
// is set. Otherwise the change is seen after TTL, or after a failed login (see Invalidate).
type Store struct {
	cfg    StoreConfig
	ttl    atomic.Int64 // current TTL, as a time.Duration
	flight singleflight.Group
	slots  chan struct{}
	mu     struct {
		sync.Mutex
		entries map[string]*list.Element // user name -> element of order
		order   *list.List               // cachedRole values, oldest first
		keys    map[roleID]*roleKeys
	}
}

// cachedRole is a result of the auth query, with the time at which the query started.
type cachedRole struct {
	user string
	role Role
	at   time.Time
	// lastCredential holds the SCRAM credential of the last client that authenticated as this role. It is nil
	// if the role is not cached.
	lastCredential *atomic.Pointer[Credential]
}

// credential returns a Credential for the given SCRAM keys. While the role is cached, clients with the same
// keys share one Credential.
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

// SetTTL changes how long roles are cached. It also applies to existing entries.
func (s *Store) SetTTL(ttl time.Duration) { s.ttl.Store(int64(ttl)) }

// Forget drops all cached roles. Call it when the auth query changes. The result of a query that is already
// running may still be cached afterward.
func (s *Store) Forget() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.mu.entries)
	s.mu.order.Init()
}

// Invalidate drops a cached role, so that the next login sees a changed password. It does nothing if the role
// was fetched less than a second ago. Exchange calls it after a wrong SCRAM proof, and package proxy calls it
// when a backend rejects the credential (28P01 or ErrKeyMismatch).
func (s *Store) Invalidate(user string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e := s.mu.entries[user]; e != nil && time.Since(e.Value.(cachedRole).at) >= minRefreshAge {
		s.remove(e)
	}
}

// refresh looks up a role again, unless old is younger than minRefreshAge. It returns the role and reports
// whether the verifier has changed.
func (s *Store) refresh(ctx context.Context, old cachedRole, now Present) (cachedRole, bool, error) {
	if time.Since(old.at) < minRefreshAge {
		return old, false, nil
	}
	s.Invalidate(old.user)
	c, err := s.get(ctx, old.user, now)
	return c, err == nil && !c.role.Verifier.equal(old.role.Verifier), err
}

// get returns the named role from the cache, or runs the auth query. A cached entry is used only if it has
// not expired and agrees with now, the latest information from a server about that role.
func (s *Store) get(ctx context.Context, user string, now Present) (cachedRole, error) {
	if !Queryable(user) {
		return cachedRole{user: user, role: Role{Name: user}, at: time.Now()}, nil
	}
	if c, ok := s.cached(user, now); ok {
		return c, nil
	}
	// The query is shared, so it must not be canceled when the first client disconnects.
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

// storeFresh caches an auth query result that the caller already has, now.Fresh, and returns it. If the cache
// has an entry that is at least as new, it returns that entry instead.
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
		return cachedRole{}, errors.New("wait to send the auth query: too many queries are in progress")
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
	// Drop the entry if it has expired or is too old for this login, if another role now has the name, or if the
	// role has since been granted LOGIN.
	if !s.fresh(c.at) || now.Requery && c.at.Before(now.Asked) || !now.matches(c.role) || now.CanLogin && !c.role.CanLogin {
		s.remove(e)
		return cachedRole{}, false
	}
	return c, true
}

// fresh reports whether a result fetched at the given time is still within the TTL.
func (s *Store) fresh(at time.Time) bool { return time.Since(at) < time.Duration(s.ttl.Load()) }

// insert caches c, and evicts the oldest entries if they have expired or the cache is full.
func (s *Store) insert(c cachedRole) {
	// Copy the names, so that the cache does not keep alive the startup packet, which may have 10,000 bytes.
	c.user, c.role.Name = strings.Clone(c.user), strings.Clone(c.role.Name)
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

// remove deletes a cache entry. The caller holds s.mu.
func (s *Store) remove(e *list.Element) {
	delete(s.mu.entries, e.Value.(cachedRole).user)
	s.mu.order.Remove(e)
}

// Queryable reports whether user is a possible role name, and so may be sent to a server.
func Queryable(user string) bool {
	return user != "" && len(user) <= maxUserLen && utf8.ValidString(user) && !strings.Contains(user, "\x00")
}
