package auth

import (
	"sync"
	"time"
)

// A session opens server connections for as long as it lives, but the key that its client has proved opens
// none any more once the role's password was changed. So all who log in as a role share what they have proved
// (roleKeys). It counts who did so by the newest verifier: a key that fits an older one, from the cache, must
// not take its place.

// roleKeys is the newest credential of one role. It is safe for concurrent use.
type roleKeys struct {
	mu struct {
		sync.Mutex
		newest *Credential
		at     time.Time // when the verifier was looked up that it fits
	}
}

// learn takes a credential that was proved, and reports whether it has taken the place of another one.
func (k *roleKeys) update(c *Credential, at time.Time) (changed bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.mu.newest != nil && !at.After(k.mu.at) {
		return false
	}
	changed = k.mu.newest != nil && !k.mu.newest.Equal(c)
	k.mu.newest, k.mu.at = c, at
	return changed
}

func (k *roleKeys) credential() *Credential {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.mu.newest
}

// Candidates returns what a session whose client has proved c can be logged in with on a server, the most
// promising first: its own credential, and the newest one of its role where that is another one.
func (c *Credential) Candidates() []*Credential {
	k := c.role.Load()
	if k == nil {
		return []*Credential{c}
	}
	newest := k.credential()
	switch {
	case newest.Equal(c):
		return []*Credential{c}
	case c.refused.Load():
		return []*Credential{newest, c} // a standby may be behind
	}
	return []*Credential{c, newest}
}

// NoteRefusal notes whether a server has refused the credential.
func (c *Credential) NoteRefusal(refused bool) {
	if c.refused.Load() != refused {
		c.refused.Store(refused)
	}
}

// keysOf returns what is shared by all who log in as a role.
func (s *Store) roleKeysFor(c cachedRole) *roleKeys {
	of := roleID{oid: c.role.OID}
	if of.oid == 0 {
		of.name = c.user
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.mu.keys[of]
	if k == nil {
		if len(s.mu.keys) >= s.cfg.MaxEntries {
			clear(s.mu.keys) // sessions go on with what they have
		}
		k = new(roleKeys)
		s.mu.keys[of] = k
	}
	return k
}

// roleID is a role, by its OID where that is known.
type roleID struct {
	oid  uint32
	name string
}

// proved notes what a client has proved to know of its role.
func (s *Store) recordProof(c cachedRole, cred *Credential) {
	if cred.Kind == CredentialNone || cred.Kind == CredentialLDAP {
		return
	}
	k := s.roleKeysFor(c)
	cred.role.Store(k)
	if k.update(cred, c.at) && s.cfg.KeyChanged != nil {
		s.cfg.KeyChanged(c.user)
	}
}
