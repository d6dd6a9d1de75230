package scenario

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
)

// opKind is the kind of operation that a client performs on a register, which is a list of words.
type opKind uint8

const (
	opUnset      opKind = iota
	opAppend            // append a word and return the resulting list
	opRead              // read the list on the primary
	opReadAnyone        // read the list on the server that pgproxy chooses
)

// clientPath is the way on which a client reaches the servers.
type clientPath uint8

const (
	pathUnset     clientPath = iota
	pathMember               // through a member
	pathOldMember            // through a member that may run the previous release, whose default does not promise rule 26
	pathDirect               // directly to the primary
)

// op records one statement of a register client. Its times come from the monotonic clock of the test process.
type op struct {
	client  string
	session int // number of the client's connection, counted from 1
	path    clientPath
	kind    opKind
	way     string // the name of the readWay of a freshReader
	word    string // the appended word, with a trailing space
	sent    time.Time
	done    time.Time
	outcome ledger.Outcome
	list    string // the list that the server returned
	route   string // "primary" or "standby" if the client has asked where the read ran
	err     error
}

func (o *op) String() string {
	what := map[opKind]string{opAppend: "append " + o.word, opRead: "read", opReadAnyone: "read anywhere"}[o.kind]
	if o.way != "" {
		what = fmt.Sprintf("read (%s) on the %s", o.way, cmp.Or(o.route, "chosen server"))
	}
	answer := fmt.Sprint(o.err)
	if o.outcome == ledger.Acked {
		answer = "..." + o.list[max(0, len(o.list)-60):]
	}
	return fmt.Sprintf("%s/%d, %s to %s: %s: %s", o.client, o.session, o.sent.Format(stamp), o.done.Format(stamp), what, answer)
}

// register is the model for the linearizability check. Each operation takes effect at one instant between its
// request and its response. An append with an unknown outcome may take effect at any later time, or never.
var register = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, _ any) (bool, any) {
		list, o := state.(string), input.(*op)
		if o.kind == opAppend {
			list += o.word
		}
		return o.outcome != ledger.Acked || o.list == list, list
	},
}

// checkTime limits the search for a linearization. The search takes milliseconds if one exists.
const checkTime = 20 * time.Second

// linearizable checks rule 5: the appends and the reads on the primary are linearizable. This detects lost
// and duplicated appends, appends that took effect despite an error, and responses from a server that was no
// longer the primary.
func linearizable(history []op) error {
	if len(history) == 0 {
		return nil
	}
	start := slices.MinFunc(history, func(a, b op) int { return a.sent.Compare(b.sent) }).sent
	end := slices.MaxFunc(history, func(a, b op) int { return a.done.Compare(b.done) }).done.Sub(start) + 1
	var all []porcupine.Operation
	for i := range history {
		o := &history[i]
		if o.kind == opReadAnyone || o.outcome == ledger.Failed || o.kind == opRead && o.outcome != ledger.Acked {
			continue
		}
		returned := o.done.Sub(start)
		if o.outcome != ledger.Acked {
			// An append that no client saw fits at the end of every order. Leave it out, because the search
			// would try each permutation of such appends before each later statement.
			if !slices.ContainsFunc(history, func(other op) bool { return strings.Contains(other.list, o.word) }) {
				continue
			}
			returned = end
		}
		all = append(all, porcupine.Operation{Input: o, Call: int64(o.sent.Sub(start)), Return: int64(returned)})
	}
	switch result, info := porcupine.CheckOperationsVerbose(register, all, checkTime); result {
	case porcupine.Ok:
		return nil
	case porcupine.Unknown:
		return fmt.Errorf("rule 5: no order was found for %d statements within %v", len(all), checkTime)
	default:
		return fmt.Errorf("rule 5: there is no order of the statements that explains the answers; %s", firstOutOfOrder(all, info))
	}
}

// firstOutOfOrder formats the statements around the first one that is missing from the longest partial
// linearization.
func firstOutOfOrder(all []porcupine.Operation, info porcupine.LinearizationInfo) string {
	longest := map[int]bool{}
	for _, partition := range info.PartialLinearizations() {
		for _, order := range partition {
			if len(order) > len(longest) {
				clear(longest)
				for _, i := range order {
					longest[i] = true
				}
			}
		}
	}
	byTime := make([]int, len(all))
	for i := range byTime {
		byTime[i] = i
	}
	slices.SortFunc(byTime, func(a, b int) int { return int(all[a].Return - all[b].Return) })
	at := slices.IndexFunc(byTime, func(i int) bool { return !longest[i] })
	var b strings.Builder
	fmt.Fprintf(&b, "%d of %d can be ordered", len(longest), len(all))
	for n, i := range byTime {
		if n < at-5 || n > at+5 {
			continue
		}
		sign := " "
		if n == at {
			sign = ">"
		}
		fmt.Fprintf(&b, "\n  %s %s", sign, all[i].Input.(*op))
	}
	return b.String()
}

// readsOwnWrites checks rule 6: every list that a session receives, from any server, begins with the previous
// list that it received. That includes the results of its own appends.
func readsOwnWrites(history []op) error {
	type session struct {
		client string
		number int
	}
	seen := map[session]*op{}
	for i := range history { // each client's operations are in chronological order
		o := &history[i]
		if o.outcome != ledger.Acked {
			continue
		}
		id := session{o.client, o.session}
		if before := seen[id]; before != nil && !strings.HasPrefix(o.list, before.list) {
			return fmt.Errorf("rule 6: a session has gone back in time:\n    %s\n  > %s", before, o)
		}
		seen[id] = o
	}
	return nil
}

// missesNoCommit checks rule 26: a read on any server begins with every list that the primary had returned to any client
// before the read was sent. final is the list at the end of the round. It tells which lists a failover has lost; the other
// rules decide whether it was allowed to. A list that only a standby has shown obliges no other session.
func missesNoCommit(history []op, final string) error {
	var commits []*op
	for i := range history {
		if o := &history[i]; o.outcome == ledger.Acked && o.kind != opReadAnyone && strings.HasPrefix(final, o.list) {
			commits = append(commits, o)
		}
	}
	var example string
	reads, stale := 0, 0
	for i := range history {
		read := &history[i]
		if read.outcome != ledger.Acked || read.kind == opAppend || read.path == pathOldMember {
			continue
		}
		newest := &op{}
		for _, o := range commits {
			if o.done.Before(read.sent) && len(o.list) > len(newest.list) {
				newest = o
			}
		}
		if reads++; !strings.HasPrefix(read.list, newest.list) {
			stale++
			example = cmp.Or(example, fmt.Sprintf("\n    %s\n  > %s", newest, read))
		}
	}
	if stale > 0 {
		return fmt.Errorf("rule 26: %d of %d reads have missed an earlier commit, such as:%s", stale, reads, example)
	}
	return nil
}

// withoutLostDirect removes the acknowledged direct appends that the list final lacks. A primary that is being replaced can
// acknowledge such commits, because only the members respect the barrier.
func withoutLostDirect(history []op, final string) []op {
	return slices.DeleteFunc(history, func(o op) bool {
		return o.path == pathDirect && o.outcome == ledger.Acked && !strings.HasPrefix(final, o.list)
	})
}

// answered checks rule 7: after the faults have ended, no statement waits in pgproxy longer than hold.timeout, plus
// the time that a client needs to detect a dead connection.
func answered(history []op, mended time.Time) error {
	for i := range history {
		o := &history[i]
		since := o.sent
		if since.Before(mended) {
			since = mended
		}
		if waited := o.done.Sub(since); waited > holdTimeout+detectTime && o.path != pathDirect {
			return fmt.Errorf("rule 7: %w", &late.Error{Bound: holdTimeout + detectTime, Err: fmt.Errorf("answered after %.1f s: %s", waited.Seconds(), o)})
		}
	}
	return nil
}

const (
	// holdTimeout is the value of the setting hold.timeout in the test cluster.
	holdTimeout = 30 * time.Second
	// detectTime is how long a client's kernel needs to detect that the other end of a connection has
	// disappeared. Go sends the first TCP keepalive after 15 s of silence.
	detectTime = 20 * time.Second
)
