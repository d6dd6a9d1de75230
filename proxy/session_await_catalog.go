package proxy

import (
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/internal/catalog"
)

// An outdated catalog sends reads to the primary. The client's input therefore waits briefly for a current one if:
//
//  1. No DDL has been reported, so that the catalog only needs to be confirmed. See catalog.Entry.Inquire.
//  2. The session's transaction cannot leave its standby. If the wait is in vain, the cached catalog decides.
//
// Otherwise nothing waits after DDL, because each statement of a migration would.

// catalogHold says whether the client's input is held back for the catalog.
type catalogHold uint8

const (
	catalogNotHeld catalogHold = iota
	catalogHeld
	catalogReleased // the wait is over, but the core has not got the input yet
)

// awaitsCatalog reports whether the client's input must wait. s.mu must be held.
func (s *clientSession) awaitsCatalog(input []byte) bool {
	if s.io.catalogHold == catalogReleased {
		s.io.catalogHold = catalogNotHeld
		s.wakeAll()
		return false
	}
	known := s.env.database.Catalog.Current()
	return known.Trust.Outdated() && s.holdForCatalog(known, input)
}

// holdForCatalog applies the two rules to an outdated catalog, and starts the wait.
func (s *clientSession) holdForCatalog(known *catalog.Schema, input []byte) bool {
	core, entry := s.mu.core, s.env.database.Catalog
	// A read-only session has its own wait (read_only_check.go), and its reads do not depend on the catalog for their route.
	if len(input) == 0 || input[0] == pgwire.Terminate || s.client.readOnly || core.AwaitsServer() || core.ClientOnPrimary() {
		return false
	}
	wait := entry.AwaitInquiry
	switch {
	case known.Unconfirmed && entry.Inquire():
	case !known.Unconfirmed && core.StaysOnStandby():
		wait = entry.AwaitLoad
	default:
		return false
	}
	s.io.catalogHold = catalogHeld
	ctx := s.context()
	s.spawn(func() {
		wait(ctx)
		s.update(func() { s.io.catalogHold = catalogReleased })
	})
	return true
}
