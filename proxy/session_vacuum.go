package proxy

import (
	"bytes"
	"regexp"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

const (
	// maxVacuumWait is the longest time that a VACUUM is delayed for a running catalog load.
	maxVacuumWait = time.Second
	// vacuumPrefix is how many bytes of a client's input are searched for the start of a VACUUM.
	vacuumPrefix = 512
)

var vacuumText = regexp.MustCompile(`(?is)^(?:\s|--[^\n]*\n|/\*.*?\*/)*vacuum\b`)

// startsVacuum reports whether a client's input begins with a Query or Parse message whose first word is
// VACUUM. The result only decides about a short delay, so it need not be exact.
func startsVacuum(input []byte) bool {
	if len(input) < pgwire.HeaderLen {
		return false
	}
	text := input[pgwire.HeaderLen:min(len(input), vacuumPrefix)]
	switch input[0] {
	case pgwire.Parse:
		_, text, _ = bytes.Cut(text, []byte{0}) // skip the statement name
	case pgwire.Query:
	default:
		return false
	}
	return vacuumText.Match(text)
}

// delayVacuum holds back input that begins with VACUUM while pgproxy is loading the database's catalog, for
// at most maxVacuumWait. It reports whether it did so.
//
// The load's snapshot may be older than the client's last commit, which would keep VACUUM from marking pages
// all-visible. A load that starts later is harmless. s.mu must be held.
func (s *clientSession) delayVacuum(input []byte) bool {
	reading := s.env.database.Catalog.Loading()
	if reading == nil || !startsVacuum(input) {
		return false
	}
	s.client.sock.keepUnread(input)
	s.io.inputBlocked, s.io.vacuumHeld = true, true
	ctx := s.context()
	s.spawn(func() {
		select {
		case <-reading:
		case <-time.After(maxVacuumWait):
		case <-ctx.Done():
		}
		s.update(func() { s.io.vacuumHeld = false })
	})
	return true
}
