package proxy

import (
	"context"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/backend"
)

// accountRetry is the delay before the sessions' accounts are checked again after an error.
const accountRetry = time.Second

var errAccountReplaced = backend.ErrAccountReplaced

// lineage identifies a primary and its WAL history.
type lineage struct {
	address  string
	systemID uint64
	timeline uint32
	// started is the server's start time. A restart counts as a new lineage, because the server may have been
	// restored from a snapshot.
	started int64
}

// followLineage checks the role and the database of all sessions on each new or restarted primary, until ctx is
// canceled. Statements need not wait for it, because each login on a server makes the same check for its own
// session.
func (u *Upstream) followLineage(ctx context.Context) {
	var seen, checked lineage
	for {
		changed := u.cluster.Changed()
		var probed <-chan struct{}
		if u.cluster.ObservationsChanged != nil {
			probed = u.cluster.ObservationsChanged()
		}
		state := u.cluster.State()
		var retry <-chan time.Time
		if b := state.UpPrimary(); b != nil {
			now := lineage{b.Address, state.SystemID, state.Timeline, seen.started}
			if o := u.cluster.Observations()[b.Name]; o.Ready {
				now.started = o.PostmasterAt.UnixMicro()
			}
			if now != seen && seen != (lineage{}) {
				u.cluster.PrimaryReplaced(now.systemID != seen.systemID)
			}
			if seen = now; now != checked {
				if err := u.endReplacedSessions(ctx, *b); err != nil {
					u.log.Debug("could not check the roles and databases of the sessions", "backend", b.Name, "error", err)
					retry, probed = time.After(accountRetry), nil
				} else {
					checked = now
				}
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-probed:
		case <-retry:
		}
	}
}

// endReplacedSessions ends the sessions whose role or database cannot be shown to be the same object on primary.
func (u *Upstream) endReplacedSessions(ctx context.Context, primary cluster.Backend) error {
	sessions := slices.DeleteFunc(u.all(), func(s *clientSession) bool { return !s.client.Account.Known() })
	if len(sessions) == 0 {
		return nil
	}
	clients := make([]*backend.Identity, len(sessions))
	for i, s := range sessions {
		clients[i] = &s.client.request().Login.(*clientLogin).Identity
	}
	replaced, err := u.cluster.Connector.Replaced(ctx, primary, clients)
	for _, i := range replaced {
		sessions[i].end(sessions[i].accountReplaced)
	}
	return err
}

// accountReplaced logs that the session ends because of backend.ErrAccountReplaced, and returns that error.
func (s *clientSession) accountReplaced() *pgError {
	s.upstream.log.Info("session ended because its role or database is not the same on the new primary",
		"session", s.id, "user", s.client.User, "database", s.client.Database)
	return errAccountReplaced
}
