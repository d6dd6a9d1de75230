package public

import (
	"regexp"
	"strings"
	"sync"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// Hidden replaces text that only operators may read.
const Hidden = cause.Hidden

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
	"SETTING", `(?:weight|agent|max_connections|storage|failover_priority|synchronous)`,
	"VALUE", `[\w.-]*`, // value of a SETTING
	"STATUS", `(?:waiting|down|detached|quarantine|recovering)`,
}

// phrases lists, one per line, the parts of reasons that pgproxy composes itself. A phrase may have a slot
// only where pgproxy inserts a configured value or a number.
//
// The list is frozen. It serves the texts that have no code, which include all that earlier releases have stored.
// A new or reworded reason needs a code in package cause instead.
const phrases = evidencePhrases + operationPhrases + statusPhrases + outagePhrases + configurationPhrases + earlierPhrases

// evidencePhrases are the row names of the table in docs/failover-details.md, and the evidence for each row.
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
its postmaster is only waiting for the archiver or a WAL receiver
its agent reports that PostgreSQL is not running
its agent reports that the postmaster has exited
it refuses connections from NAMES
its host does not acknowledge TCP packets from NAMES
member NAME does not report
a takeover has continued without member NAME
NAME has taken over
NAME was switched off
its postmaster has been suspended by a signal for DURATION
it is running, but cannot be reached by NAMES
it has not responded to any member for DURATION
only the kernel of its host responds
the probed process is stopped or asleep
the probed process is busy or waiting for I/O or CPU
no agent can determine why
it does not respond to new logins from NAMES
not seen by NAMES
neither a test write nor the pending WAL has reached the disk for DURATION
it is running, but no member that can serve clients reaches it (NAMES)
it is a standby now`

// operationPhrases describe the progress of a failover or switchover, or what prevents it.
const operationPhrases = `
ordered by OPERATOR
chosen by an operator
failover
switchover
its agent does not report
the primary is unavailable, but it is not replaced
the primary is unavailable, but it is not replaced yet
pgproxy does not manage failover
failover is off
it was shut down cleanly and has DURATION to come back
it is still sending its last WAL, which no standby has yet
it was fenced, and is being started as the primary again
it is being started again
it is being started again on the same host
the only candidate NAME is waiting for a rebuild
NAME has failover_priority 0
to promote it nevertheless, run pgproxy promote NAME --accept-loss
NAME is fetching WAL from NAME, which has failover_priority 0
to give up that WAL, run pgproxy detach NAME
NAME has a higher failover_priority
it has not been seen since the members started, and has DURATION to come up
it has DURATION to come back
no standby can be promoted
no standby on the cluster's timeline history is reachable
it is waiting for a rebuild
NAME was chosen by an operator, but cannot be promoted yet
acknowledged commits may exist only on NAMES
acknowledged commits may exist only on a standby that is not in backends
commits since TIME may exist only on NAME
NAME had more WAL than NAME, which may include acknowledged commits
NAME lacks WAL that NAME has
it has WAL that the primary NAME lacks
start that server, or give up those commits with pgproxy promote NODE --accept-loss
it has just taken over from NAME, which failed in the same way; remove the cause, or use pgproxy promote NODE
it has just taken over from NAME, which failed in the same way; remove the cause, or use pgproxy detach NAME
NAME cannot write either, or a majority does not reach it
NAME is still replaying WAL, and no other server has as much WAL
NAME is lost
NAME is back
NAME is detached
NAME can be started again
NAME can come back
NAME lags by more than NUMBER MB
NAME runs as a standby
NAME is not a reachable standby
NAME does not stream, so it would not receive the last WAL
the agent of NAME does not report
member NAME cannot take part
NAME cannot write its files, and so cannot shut down cleanly
NAME has not received all WAL in time
NAME did not stop in time
NAME did not start again
it has received all WAL
it has WAL up to LSN on timeline NUMBER
NUMBER bytes
the switchover failed
it was restarted
the primary is down or is being replaced
the server was taken out of service
the server is not streaming after DURATION
it was a standby for a moment and is the primary again
it is lost
not promoted within DURATION
its promotion was given up
it is promoted with its old data
it takes over the DRBD disk
it has crashed twice within a minute
it has not taken over within DURATION
NAME owns the DRBD disk
only NAME gets it
NAME is not a host of the DRBD disk
the disk of NAME lacks commits that were acknowledged
bring the other host back, or give up those commits with pgproxy promote NAME --accept-loss
standby NAME can take over with pgproxy promote NAME --accept-loss
a standby has replaced the server on the DRBD disk
it may have log that the disk of NAME lacks
an operator did without what only the disk of NAME had
NAME and NAME have both written while disconnected, up to SIZE on NAME and SIZE on NAME. Examine both. To discard the writes of NAME, run on that host
drbdadm disconnect NAME; drbdadm connect --discard-my-data NAME
NAME has all that it had
NUMBER transaction that NAME did not get
NUMBER transactions that NAME did not get`

// statusPhrases explain the status or role of a backend, and the assignment of a virtual IP.
const statusPhrases = `
it responds
it streams
the only primary
promoted again
promoted outside of pgproxy
Patroni's leader
Patroni's leader, with another system identifier
Patroni's leader, although the timeline was already NUMBER
Patroni's leader, although NAME was the primary of this timeline
Patroni does not confirm it as the leader
it runs as a primary, but Patroni does not confirm it as the only leader
pgproxy does not manage the servers
it leads to the same server as NAME
NAME is a primary on timeline NUMBER, and no standby follows NAME
the former primary is back
it runs as a standby
its system identifier changed
its timeline went back
its system identifier is NUMBER, but the cluster's is NUMBER
it runs as a primary on timeline NUMBER, but is not the recorded primary; the cluster is on timeline NUMBER
it follows timeline NUMBER, but the cluster is on timeline NUMBER
it ran as a second primary on timeline NUMBER
its timeline NUMBER has a different history from the cluster's
it is marked to be rebuilt
the cluster has the data of NAME now
the agent on its host does not report
an operator has paused that, and pg_wal_replay_resume() ends it
its log may say why
NAME is STATUS
NAME is not a responding standby
NAME has data from another timeline or cluster
NAME is further behind than balance.max_lag
no standby is available to confirm commits
an unknown server has confirmed commits in the name of NAME
it had no holder
there is no standby
NAME is the primary
NAME is a standby
NAME is a witness
NAME is stopping
NAME is unreachable
NAME has exceeded balance.max_lag for DURATION
NAME does not reach the primary
NAME does not reach its gateway
NAME has no carrier on its interface
NAME has no such address in its configuration
NAME cannot serve`

// outagePhrases explain why clients cannot connect or write.
const outagePhrases = `
cause unknown
last SQLSTATE CODE
commits wait for a synchronous standby
the members had no majority
pgproxy was not running
an operator has paused the primary
a failover is under way
a switchover is under way
there is no primary
NAME was fenced because its member had no majority
NAME has no lease
NAME refuses the monitor role of NAME
NAME refuses this member's monitor role
NAME does not respond to member NAME
NAME cannot write
default_transaction_read_only is on
its WAL does not reach the disk
its disk does not respond
its commits wait for a standby, and its agent is not available to choose another standby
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
no member is able to hold the virtual IP
NAME cannot add the virtual IP to its interface
a host outside the cluster uses the virtual IP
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

// anOperator replaces the name of the person who ran a command.
const anOperator = "an operator"

// Text returns the longest prefix of text that consists of allowed phrases, without the names of operators. If an opening
// parenthesis follows a phrase, the rest is an error message and is dropped. Any other remainder is replaced with Hidden.
func Text(text string) string {
	const ordered = "ordered by "
	var shown, separator string
	for text != "" {
		m := nextPhrase().FindStringSubmatch(text)
		if m == nil {
			return strings.TrimSpace(shown + " " + Hidden)
		}
		phrase := m[1]
		if strings.HasPrefix(phrase, ordered) {
			phrase = ordered + anOperator
		}
		shown, separator, text = shown+separator+phrase, m[2], text[len(m[0]):]
		if separator == " (" {
			break
		}
	}
	return shown
}
