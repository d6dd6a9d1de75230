package proxy

import (
	"bytes"
	"regexp"
	"time"

	"github.com/pgproxy/pgproxy/internal/pgwire"
)

const (
	// maxVacuumWait bounds how long a VACUUM waits for a reading of the catalog.
	maxVacuumWait = time.Second
	// vacuumPrefix is how many bytes of a client's input are searched for the start of a VACUUM.
	vacuumPrefix = 512
)

var vacuumText = regexp.MustCompile(`(?is)^(?:\s|--[^\n]*\n|/\*.*?\*/)*vacuum\b`)

// startsVacuum reports whether a client's input begins with a Query or Parse message whose first word is VACUUM. The result
// only decides about a short delay, so it need not be exact.
func startsVacuum(input []byte) bool {
	if len(input) < pgwire.HeaderLen {
		return false
	}
	text := input[pgwire.HeaderLen:min(len(input), vacuumPrefix)]
	switch input[0] {
	case pgwire.Parse:
		_, text, _ = bytes.Cut(text, []byte{0}) // the statement's name
	case pgwire.Query:
	default:
		return false
	}
	return vacuumText.Match(text)
}

// holdsVacuum keeps input that begins with VACUUM until the reading of the catalog that is under way has ended, and
// reports whether it does. The reading's snapshot may be older than the client's last commit, and VACUUM would then mark
// no page all-visible. A reading that begins later does no harm. The lock is held.
func (s *clientSession) delayVacuum(input []byte) bool {
	reading := s.env.catalog.loading.Load()
	if reading == nil || !startsVacuum(input) {
		return false
	}
	s.client.sock.keepUnread(input)
	s.io.inputBlocked, s.io.vacuumHeld = true, true
	ctx := s.context()
	s.spawn(func() {
		select {
		case <-*reading:
		case <-time.After(maxVacuumWait):
		case <-ctx.Done():
		}
		s.update(func() { s.io.vacuumHeld = false })
	})
	return true
}
