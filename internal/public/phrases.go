package public

import (
	"regexp"
	"strings"
	"sync"
)

// Hidden replaces text that only operators may read.
const Hidden = "(see pgproxy status)"

// slots lists the placeholders that phrases may contain, each followed by the regular expression that it
// stands for.
var slots = []string{
	"NAMES", `[\w.-]+(?:(?:, | and )[\w.-]+)*`,
	"NAME", `[\w.-]+`, // name of a backend, a member or a DRBD resource
	"LIST", `\[[\w. -]*\]`,
	"NUMBER", `\d+(?:\.\d+)?`,
	"SIZE", `\d+(?:\.\d+)? [kMG]?B`,
	"DURATION", `(?:[\d.]+(?:h|m|s|ms))+`,
	"TIME", `[\d-]+ [\d:]+ UTC`,
	"LSN", `[0-9A-F]+/[0-9A-F]+`,
	"CODE", `[0-9A-Z]{5}`,
	"ADDRESS", `[\w.:/\[\]%-]*\d`, // address of a backend, or a virtual IP
	"PATH", `/[^\s:;]*`,
	"OPERATOR", `[^:;\n]+`,
	"SETTING", `(?:weight|agent|max_connections|storage)`,
	"VALUE", `[\w.-]*`, // value of a SETTING
	"STATUS", `(?:waiting|down|detached|quarantine|recovering)`,
}

// phrases lists, one per line, the parts of reasons that pgproxy composes itself. A phrase may have a slot
// only where pgproxy inserts a configured value or a number.
const phrases = evidencePhrases + operationPhrases + statusPhrases + outagePhrases + configurationPhrases

// evidencePhrases are the row names of the table in docs/failover.md, S4, and the evidence for each row.
const evidencePhrases = `
shut down
no process
refused
host lost
stopped
cut off
hung
slow
host frozen
no logins
disk hangs
cannot write
unreachable
its postmaster only waits for the archive, or for somebody who receives its log
its agent sees that it does not run
its agent sees that its postmaster is gone
nobody listens there for NAMES
its host acknowledges nothing to NAMES
NAME is silent
its postmaster has been stopped for DURATION
it runs, and cannot be reached by NAMES
it has answered nobody for DURATION
it has answered nobody for DURATION, nor does NAME; only the kernel of its host does
the process that was asked does nothing
the process that was asked works or waits for its turn
no agent can tell why
no new process answers NAMES
not seen by NAMES
it has not taken a write for DURATION, nor the rest of the server's log
it runs, and no member that can serve clients reaches it (NAMES)
it is a standby now`

// operationPhrases describe the progress of a failover or switchover, or what prevents it.
const operationPhrases = `
ordered by OPERATOR
by order of an operator
failover
switchover
its agent is gone
it is not replaced
nobody takes its place
nobody takes its place yet
it is not pgproxy that promotes
failover is off
it was shut down cleanly and has DURATION to come back
no standby has the rest of its log yet, which it still sends
it was fenced, and is being started as the primary again
it is being started again
it is being started again where it was
only NAME could take its place, which is to be copied anew
it has not been seen since the start and has DURATION to come up
it has DURATION to come back
no standby can be promoted
no standby with the recorded history can be reached
it was to be copied anew
NAME is to take over by order of an operator, and cannot be promoted yet
what was acknowledged may be on NAMES alone
what was acknowledged may be on a standby that is not in backends alone
what was committed since TIME may be on NAME alone
NAME had more of the log than NAME, and may hold what was acknowledged
NAME lacks log that NAME has
start that server, or give up what it has by pgproxy promote NODE --accept-loss
it has just taken over from NAME, which failed in the same way; remove the cause, or use pgproxy promote NODE
it has just taken over from NAME, which failed in the same way; remove the cause, or use pgproxy detach NAME
NAME cannot write either, or a majority does not reach it
NAME takes its place when it has replayed its log; no other server has as much
NAME is lost
NAME is back
NAME is detached
NAME can be started again
NAME can come back
NAME lags by more than NUMBER MB
NAME runs as a standby
NAME is not a standby that can be reached
NAME does not stream, and would not get the last of the log
the agent of NAME does not answer
the pgproxy of NAME does not answer
member NAME cannot take part
NAME cannot write its files, and so cannot shut down cleanly
NAME has not received all in time
NAME did not stop in time
NAME did not start again
it has received all
it has the log up to LSN on timeline NUMBER
NUMBER bytes
the switchover failed
it was a standby for a moment and is the primary again
it is lost
not promoted within DURATION
its promotion was given up
it is promoted with its old data
it has the disk
it has crashed twice within a minute
it has not taken over within DURATION
NAME holds the disk
only NAME gets it
NAME does not have the disk
the disk of NAME lacks commits that were acknowledged
bring the other host back, or give them up by pgproxy promote NAME --accept-loss
standby NAME takes over by pgproxy promote NAME --accept-loss
a standby has taken its place
it may have log that the disk of NAME lacks
an operator did without what only the disk of NAME had
NAME and NAME have written without each other, up to SIZE on NAME and SIZE on NAME. Look at both. To throw away what NAME wrote, run there
drbdadm disconnect NAME; drbdadm connect --discard-my-data NAME
NAME has all that it had
NUMBER transaction that NAME did not get
NUMBER transactions that NAME did not get`

// statusPhrases explain the status or role of a backend, and the assignment of a virtual IP.
const statusPhrases = `
it answers
it streams
the only primary
promoted again
promoted by another
the former primary is back
it says that it is a standby
its system identifier changed
its timeline went back
its system identifier is NUMBER, the cluster's NUMBER
it says that it is a primary, on timeline NUMBER; the recorded one is NUMBER
it follows timeline NUMBER, the recorded one is NUMBER
a primary on timeline NUMBER, whose primary was another
there was another timeline NUMBER
it is marked to be rebuilt
the cluster has the data of NAME now
the pgproxy of its host does not answer
an operator has paused that, and pg_wal_replay_resume() ends it
its log may say why
NAME is STATUS
NAME is no standby that answers
NAME has other data
NAME is further behind than balance.max_lag
no standby can confirm them
an unknown server has confirmed commits in the name of NAME
nobody holds it
there is no standby
NAME is the primary
NAME is a standby
NAME is a witness
NAME is stopping
NAME is gone
NAME has been late for DURATION
NAME does not reach the primary
NAME does not reach its gateway
NAME has no carrier
NAME has no such address in its configuration
NAME cannot serve`

// outagePhrases explain why clients cannot connect or write.
const outagePhrases = `
cause unknown
last SQLSTATE CODE
commits wait for a synchronous standby
the members had no majority
pgproxy did not run
an operator has paused the primary
a failover is under way
a switchover is under way
there is no primary
NAME was fenced because its member had no majority
NAME has no lease
NAME refuses the monitor role of NAME
NAME refuses its monitor role
NAME does not respond to member NAME
NAME cannot write
default_transaction_read_only is on
its WAL does not reach the disk
its disk does not respond
its commits wait for a standby, and its agent cannot choose another one
a write fails with SQLSTATE CODE
a write to PATH fails
the disk of PATH is full
the file system of PATH is read-only
its data_dir PATH takes no writes
NAME: its data_dir PATH takes no writes
the disk does not respond
no space left on device
disk quota exceeded
read-only file system
input/output error
permission denied
see its log
its login on NAME fails, while other members can write
its write on NAME fails, while other members can write
its commit on NAME fails, while other members can write
clients cannot connect to ADDRESS
no member is fit to hold it
NAME cannot put it on its interface
a host outside of the cluster uses it
NAMES cannot connect to it on NAME`

// configurationPhrases describe how a member's configuration file differs from the State or has changed it.
const configurationPhrases = `
removed from the configuration
its address changed
failover.synchronous is off
backend NAME is only in the file
backend NAME is not in the file
backend NAME has address ADDRESS in the file, not ADDRESS
SETTING of NAME is VALUE in the file, not VALUE`

// pattern returns a regular expression that matches any one of the lines, with their slots expanded.
func pattern(lines string) string {
	alternatives := strings.ReplaceAll(regexp.QuoteMeta(strings.TrimSpace(lines)), "\n", "|")
	return "(?:" + strings.NewReplacer(slots...).Replace(alternatives) + ")"
}

// nextPhrase matches a phrase at the start of a text, and the separator after it.
var nextPhrase = sync.OnceValue(func() *regexp.Regexp {
	re := regexp.MustCompile(`^(` + pattern(phrases) + `)($|: |; |, and |, | \()`)
	re.Longest()
	return re
})

// Text returns the longest prefix of text that consists of allowed phrases. If an opening parenthesis follows
// a phrase, the rest is an error message and is dropped. Any other remainder is replaced with Hidden.
func Text(text string) string {
	end := 0 // end of the last matched phrase
	for at := 0; at < len(text); {
		m := nextPhrase().FindStringSubmatch(text[at:])
		if m == nil {
			return strings.TrimSpace(text[:end] + " " + Hidden)
		}
		end, at = at+len(m[1]), at+len(m[0])
		if m[2] == " (" {
			break
		}
	}
	return text[:end]
}
