package core

import (
	"slices"
	"testing"

	"github.com/pgproxy/pgproxy/lb"
)

// TestSettingsFollowTransactions checks that a transaction's settings apply to the session after the commit,
// except those undone by ROLLBACK TO SAVEPOINT.
func TestSettingsFollowTransactions(t *testing.T) {
	own, conn := &settings{rareSettings: noRareSettings, sharesListens: true}, &server{slot: Primary}
	savepoint := func(what lb.Savepoint) *lb.Verdict {
		return &lb.Verdict{Statements: 1, Effects: lb.EffectSavepoint, Savepoint: what, Name: "a"}
	}
	own.noteSet(conn, []string{"timezone"}, "SET TimeZone = 'UTC'", false)
	own.addListen(lb.EffectListen, "news")
	own.trackTxCommand(savepoint(lb.SavepointSet), []byte("SAVEPOINT"))
	own.noteSet(conn, []string{"timezone"}, "SET TimeZone = 'CET'", false)
	own.addListen(lb.EffectListen, "gossip")
	own.trackTxCommand(savepoint(lb.SavepointRollback), []byte("ROLLBACK"))
	if own.sessionParseKey() != "" || !slices.Equal(own.wantedChannels(), []string{"news"}) {
		t.Errorf("before its end the transaction has set %q, and it listens to %q", own.sessionParseKey(), own.wantedChannels())
	}
	if !own.trackTxCommand(nil, []byte("COMMIT")) {
		t.Fatal("a COMMIT commits nothing")
	}
	own.commit(conn)
	if own.sessionParseKey() != "SET TimeZone = 'UTC'" || !slices.Equal(own.committedChannels(), []string{"news"}) {
		t.Errorf("the session has set %q and listens to %q", own.sessionParseKey(), own.committedChannels())
	}
}

// TestSettingsApplied checks that a connection receives only the settings that it is missing.
func TestSettingsApplied(t *testing.T) {
	own, first := &settings{rareSettings: noRareSettings}, &server{slot: Standby}
	own.noteSet(first, []string{"work_mem"}, "SET work_mem = '1MB'", false)
	own.commit(first)
	var out Output
	next := &server{slot: Standby, out: &out}
	own.apply(next)
	own.apply(next)
	if got := decode(slices.Concat(out.Take(nil, nil)...), false); !slices.Equal(got, []string{"Q SET work_mem = '1MB'"}) {
		t.Errorf("the next connection is sent %q", got)
	}
}
