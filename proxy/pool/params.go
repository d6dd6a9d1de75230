package pool

import (
	"errors"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// InitialParams holds the parameters and notices that a server sent at the last login for one connection Key.
// The parameters are updated when the server's configuration changes. All connections with that key share the
// value.
type InitialParams struct {
	Params  []pgwire.Parameter
	Notices []byte // complete NoticeResponse messages
	gen     uint64
	reloads uint64    // see BackendConn.reloads
	checked time.Time // when the server was last known to accept this user
}

// maxInitialParams limits the number of keys for which a backend pool caches InitialParams. The cache is
// cleared when it is full.
const maxInitialParams = 10_000

// ParamsOf returns the parameters that the server reports at login for the key of lc. It also marks their
// cache entry as confirmed now, so that KnownParams returns them until the duration Settings.Trust has passed
// again.
func (p *Pool) ParamsOf(lc *LeasedConn) *InitialParams {
	p.mu.Lock()
	defer p.mu.Unlock()
	known := lc.pool.initialParams[lc.Key]
	if known == nil || known.gen != lc.gen || known.reloads < lc.reloads {
		known = lc.pool.noteParams(lc.BackendConn)
	}
	// The server has accepted the login of lc, and the cached entry is at least as recent as that login.
	known.checked = time.Now()
	return known
}

// KnownParams returns the cached parameters that the server would report at a login for r, without logging
// in. It returns false if there are none, or if they were not confirmed within the duration Settings.Trust
// and since the server's last reload.
// The caller must then acquire a connection and call ParamsOf.
func (p *Pool) KnownParams(b cluster.Backend, r *Request) (known *InitialParams, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	bp := p.current(&b)
	if bp == nil {
		return nil, false
	}
	known = bp.initialParams[r.Key]
	if known == nil || known.gen != bp.gen || known.reloads != bp.reloads.Load() || time.Since(known.checked) > p.mu.cfg.Trust {
		return nil, false
	}
	// Another route may log in as the same role with another password, so its success proves nothing for r.
	if up := bp.users[r.User]; up == nil || !up.accepted {
		return nil, false
	}
	return known, true
}

// NoteConfig records the version of a backend's configuration, which changes with each reload. After a change, no client
// logs in with parameters that the server reported before it.
func (p *Pool) NoteConfig(backend, version string) {
	p.locked(func() []*BackendConn {
		out := p.reconcile()
		if bp := p.mu.byName[backend]; bp != nil && bp.config != version {
			bp.config = version
			bp.reloads.Add(1)
		}
		return out
	})
}

// refreshParams gives c, which was idle, the parameters that a new login would get. A server process applies a reload only
// with its next command, and sessions may have set their own values, so c is reset. It returns false if c is unusable.
func (bp *backendPool) refreshParams(c *BackendConn) bool {
	reloads := bp.reloads.Load()
	if c.reloads == reloads {
		return true
	}
	c.reloads = reloads
	if err := reset(c, pgwire.TxIdle); errors.Is(err, errParamsChanged) {
		bp.parent.learnDefaults(bp, c, func(string) bool { return true })
	} else if err != nil {
		return false
	}
	return len(c.changedParams) == 0 && c.SetDeadline(time.Time{}) == nil
}

// learnDefaults handles parameters that the server reported as changed although no session set them. Such a
// change comes from the server's configuration, so new logins would receive the new values too. It therefore
// stores them in c.Params and in the cache of login parameters. isDefault selects those parameters by name.
func (p *Pool) learnDefaults(bp *backendPool, c *BackendConn, isDefault func(string) bool) {
	var now []pgwire.Parameter
	c.changedParams = slices.DeleteFunc(c.changedParams, func(changed pgwire.Parameter) bool {
		i := slices.IndexFunc(c.Params, func(p pgwire.Parameter) bool { return p.Name == changed.Name })
		if i < 0 || !isDefault(changed.Name) {
			return false
		}
		if now == nil {
			now = slices.Clone(c.Params)
		}
		now[i] = changed
		return true
	})
	if now == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.Params = now; c.gen == bp.gen {
		bp.noteParams(c)
	}
}

// noteParams caches the parameters and notices of c under its key. If they equal the cached ones, c is
// changed to share the cached slices. An entry from after a reload that c may have missed is kept.
func (bp *backendPool) noteParams(c *BackendConn) *InitialParams {
	now := time.Now()
	old := bp.initialParams[c.Key]
	if old != nil && old.gen == c.gen && old.reloads > c.reloads {
		return old
	}
	if old != nil && slices.Equal(old.Params, c.Params) && string(old.Notices) == string(c.Notices) {
		c.Params, c.Notices = old.Params, old.Notices
		old.gen, old.reloads, old.checked = c.gen, c.reloads, now
		return old
	}
	if len(bp.initialParams) >= maxInitialParams {
		clear(bp.initialParams)
	}
	params := &InitialParams{Params: c.Params, Notices: c.Notices, gen: c.gen, reloads: c.reloads, checked: now}
	bp.initialParams[c.Key] = params
	return params
}
