package auth

import (
	"sync"
	"time"
)

// A session may open server connections at any time, but its client's credential stops working when the
// role's password changes. All sessions of a role therefore share the newest credential with which any client
// has logged in. "Newest" refers to when its verifier was fetched, so a login that was checked against an
// older, cached verifier does not replace it.

// roleKeys holds the newest credential of one role. It is safe for concurrent use.
type roleKeys struct {
	mu struct {
		sync.Mutex
		newest *Credential
		at     time.Time // when the verifier that newest matches was fetched
	}
}

// update stores c if its verifier, fetched at the given time, is newer than that of the stored credential. It
// reports whether c replaced a different credential.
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

// Candidates returns the credentials to try for a backend login, in order. These are c itself and, if it
// differs, the newest credential of the same role. The newest comes first if a server has rejected c.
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
		// Keep the rejected credential as a second choice, because a lagging standby may still have the old
		// password.
		return []*Credential{newest, c}
	}
	return []*Credential{c, newest}
}

// NoteRefusal records whether a server rejected the credential in the latest login.
func (c *Credential) NoteRefusal(refused bool) {
	if c.refused.Load() != refused {
		c.refused.Store(refused)
	}
}

// roleKeysFor returns the roleKeys that all sessions of a role share, creating it if necessary.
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
			// Start over when the map is full. Existing sessions are not harmed, because their credentials
			// point to their roleKeys directly.
			clear(s.mu.keys)
		}
		k = new(roleKeys)
		s.mu.keys[of] = k
	}
	return k
}

// roleID identifies a role by its OID, or by its name if the OID is unknown.
type roleID struct {
	oid  uint32
	name string
}

// recordProof records that a client has authenticated as a role with cred, so that the role's other sessions
// can use the credential. It calls KeyChanged if cred replaces a different credential. It ignores credentials
// that prove no PostgreSQL password (CredentialNone and CredentialLDAP).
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
