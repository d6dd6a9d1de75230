package proxy

import (
	"context"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/proxy/core"
)

const siteCut = "pgproxy: this site cannot reach the primary"

// These errors are for a login, a session, and a session whose statement may have been committed.
var (
	errSiteCutLogin   = &pgError{Code: pgerrcode.CannotConnectNow, Message: siteCut + "; connect to another site"}
	errSiteCut        = &pgError{Code: pgerrcode.AdminShutdown, Message: errSiteCutLogin.Message}
	errSiteCutUnknown = &pgError{Code: pgerrcode.TransactionResolutionUnknown, Message: siteCut + ", the outcome of the statement is unknown"}
)

// TurnAway makes the clients of the main cluster connect to another site, until Readmit is called. It ends their sessions
// and refuses their logins, unless they are read-only. Call it repeatedly, because it misses a session that is just
// beginning.
//
// It also closes the write port, unless other clusters need that. Every driver tries its next address after a refused
// connection, whereas libpq does so after an error only from version 14.
func (s *Server) TurnAway() {
	s.turningAway.Store(true)
	if len(s.upstreams()) == 1 {
		s.admitter.CloseWritePort()
	} else { // A reload may have added a cluster. The next call repeats a failed attempt.
		_ = s.admitter.ReopenWritePort(context.Background())
	}
	for _, check := range s.waitingLogins.Range {
		check.(func())()
	}
	for _, cs := range s.all() {
		if s.turnsAway(cs.client) {
			cs.end(cs.siteCutError)
		}
	}
	s.cluster.SetCut(true)
}

// Readmit undoes TurnAway. If it returns an error, the write port is still closed, and the call must be repeated.
func (s *Server) Readmit(ctx context.Context) error {
	s.cluster.SetCut(false)
	s.turningAway.Store(false)
	return s.admitter.ReopenWritePort(ctx)
}

// turnsAway reports whether TurnAway is in effect and applies to c.
func (s *Server) turnsAway(c *client) bool {
	return s.turningAway.Load() && c.upstream == s.Upstream && !c.readOnly && !c.Console
}

// siteCutError returns the error with which TurnAway ends the session, or nil if it is already ending. s.mu must be held.
func (s *clientSession) siteCutError() *pgError {
	switch {
	case s.over() || s.mu.core.Closed():
		return nil
	case s.mu.core.Busy() == core.Primary:
		return errSiteCutUnknown
	}
	return errSiteCut
}
