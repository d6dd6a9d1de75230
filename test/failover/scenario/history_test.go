package scenario

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/ledger"
)

// TestHistoryRules checks that each rule rejects a history that contains one violation of it.
func TestHistoryRules(t *testing.T) {
	start := time.Now()
	at := func(seconds int) time.Time { return start.Add(time.Duration(seconds) * time.Second) }
	did := func(client string, kind opKind, sent, done int, outcome ledger.Outcome, word, list string) op {
		return op{client: client, session: 1, kind: kind, sent: at(sent), done: at(done), outcome: outcome, word: word, list: list}
	}
	check := func(history []op) error {
		for _, err := range []error{linearizable(history), readsOwnWrites(history), answered(history, at(10))} {
			if err != nil {
				return err
			}
		}
		return nil
	}
	good := []op{
		did("a", opAppend, 0, 2, ledger.Acked, "a1 ", "a1 "),
		did("b", opAppend, 1, 3, ledger.Unknown, "b1 ", ""), // a later read by b shows that this append took effect
		did("a", opReadAnyone, 3, 4, ledger.Acked, "", "a1 "),
		did("b", opRead, 4, 5, ledger.Acked, "", "a1 "),
		did("a", opAppend, 5, 6, ledger.Failed, "a2 ", ""),
		did("c", opReadAnyone, 6, 7, ledger.Acked, "", ""), // only rule 26 forbids this
		did("b", opRead, 7, 60, ledger.Acked, "", "a1 b1 "),
	}
	if err := check(good); err != nil {
		t.Errorf("a good history: %v", err)
	}
	for name, c := range map[string]struct {
		mistake op
		rule    string
	}{
		"an acknowledged write is lost":      {did("d", opRead, 61, 62, ledger.Acked, "", "b1 "), "rule 5"},
		"a write is there twice":             {did("d", opRead, 61, 62, ledger.Acked, "", "a1 b1 b1 "), "rule 5"},
		"a write is there that has failed":   {did("d", opRead, 61, 62, ledger.Acked, "", "a1 b1 a2 "), "rule 5"},
		"an old primary answers":             {did("d", opRead, 61, 62, ledger.Acked, "", "a1 "), "rule 5"},
		"two primaries take writes":          {did("d", opAppend, 61, 62, ledger.Acked, "d1 ", "a1 d1 "), "rule 5"},
		"a session does not see its write":   {did("a", opReadAnyone, 61, 62, ledger.Acked, "", ""), "rule 6"},
		"a session sees less than before":    {did("b", opReadAnyone, 61, 62, ledger.Acked, "", "a1 "), "rule 6"},
		"a client waits for ever":            {did("d", opRead, 5, 61, ledger.Unknown, "", ""), "rule 7"},
		"a client waits although all is up":  {did("d", opRead, 61, 112, ledger.Unknown, "", ""), "rule 7"},
		"a read anywhere is not linearized":  {did("d", opReadAnyone, 61, 62, ledger.Acked, "", "a1 "), ""},
		"a client waits while it is broken":  {did("d", opRead, 0, 59, ledger.Unknown, "", ""), ""},
		"the outcome of the last is unknown": {did("d", opAppend, 61, 62, ledger.Unknown, "d1 ", ""), ""},
	} {
		err := check(append(good[:len(good):len(good)], c.mistake))
		if (err == nil) != (c.rule == "") || err != nil && !strings.HasPrefix(err.Error(), c.rule) {
			t.Errorf("%s: %v, want %q", name, err, c.rule)
		}
	}
}

// TestFreshReads checks which commits rule 26 requires a read to see.
func TestFreshReads(t *testing.T) {
	start := time.Now()
	did := func(path clientPath, kind opKind, sent, done time.Duration, list string) op {
		return op{path: path, kind: kind, sent: start.Add(sent), done: start.Add(done), outcome: ledger.Acked, list: list}
	}
	const final = "a d u n "
	commits := []op{
		did(pathOldMember, opAppend, 0, 10, "a "),
		did(pathDirect, opAppend, 20, 30, "a d "),
		{path: pathMember, kind: opAppend, sent: start.Add(40), done: start.Add(41), outcome: ledger.Unknown, word: "u "},
		did(pathMember, opReadAnyone, 42, 43, "a d u "),
		did(pathMember, opRead, 49, 50, "a d u "),
		did(pathMember, opAppend, 59, 60, "a d u lost-in-a-failover "),
		did(pathMember, opAppend, 69, 70, final),
	}
	for _, c := range []struct {
		what string
		read op
		rule string
	}{
		{"misses an append through another member", did(pathMember, opReadAnyone, 11, 12, ""), "rule 26"},
		{"misses a direct append", did(pathMember, opReadAnyone, 31, 32, "a "), "rule 26"},
		{"misses a direct append on the primary", did(pathMember, opRead, 31, 32, "a "), "rule 26"},
		{"misses what the primary has shown", did(pathMember, opReadAnyone, 51, 52, "a d "), "rule 26"},
		{"runs on a replaced primary's standby", did(pathMember, opReadAnyone, 71, 72, "a d u lost-in-a-failover "), "rule 26"},
		{"sees all", did(pathMember, opReadAnyone, 71, 72, final), ""},
		{"was sent before the acknowledgment", did(pathMember, opReadAnyone, 29, 35, "a "), ""},
		{"misses what only a standby has shown", did(pathMember, opReadAnyone, 44, 45, "a d "), ""},
		{"misses a lost append", did(pathMember, opReadAnyone, 61, 62, "a d u "), ""},
		{"uses the previous release", did(pathOldMember, opReadAnyone, 71, 72, ""), ""},
		{"fails", op{path: pathMember, kind: opReadAnyone, sent: start.Add(71), outcome: ledger.Failed}, ""},
	} {
		brokenRule(t, "a read that "+c.what, missesNoCommit(append(slices.Clip(commits), c.read), final), c.rule)
	}
}

// TestLostDirectAppend checks that a failover excuses the loss of a direct append only, and only if no member has shown it.
func TestLostDirectAppend(t *testing.T) {
	start := time.Now()
	check := func(history ...op) error {
		history = append(history, op{path: pathMember, kind: opAppend, word: "n ", list: "d n "})
		for i := range history {
			at := start.Add(time.Duration(i) * time.Second)
			history[i].sent, history[i].done, history[i].outcome = at, at.Add(time.Millisecond), ledger.Acked
		}
		return linearizable(withoutLostDirect(history, "d n "))
	}
	kept := op{path: pathDirect, kind: opAppend, word: "d ", list: "d "}
	lost := op{path: pathDirect, kind: opAppend, word: "x ", list: "d x "}
	brokenRule(t, "a direct append is lost", check(kept, lost), "")
	brokenRule(t, "a member has shown it", check(kept, lost, op{path: pathMember, kind: opRead, list: "d x "}), "rule 5")
	lost.path = pathMember
	brokenRule(t, "a member's append is lost", check(kept, lost), "rule 5")
}

// TestManyUnknownAppends checks that rule 5 reaches a verdict after an outage in which many appends got no
// answer and never took effect.
func TestManyUnknownAppends(t *testing.T) {
	start := time.Now()
	var history []op
	add := func(o op) {
		o.sent = start.Add(time.Duration(len(history)) * time.Second)
		o.done = o.sent.Add(time.Millisecond)
		history = append(history, o)
	}
	for i := range 12 {
		add(op{kind: opAppend, outcome: ledger.Unknown, word: fmt.Sprintf("a.%d ", i)})
	}
	add(op{kind: opAppend, outcome: ledger.Acked, word: "b.1 ", list: "a.7 b.1 "})
	if err := linearizable(history); err != nil {
		t.Errorf("a good history: got %v, want no error", err)
	}
	add(op{kind: opRead, outcome: ledger.Acked, list: "a.7 "})
	const want = "there is no order of the statements"
	if err := linearizable(history); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("an acknowledged append is lost: got %v, want %q", err, want)
	}
}
