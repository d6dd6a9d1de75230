package public

// earlierDiffersByFault is the value that cluster.DiffersByFault has in earlier releases.
const earlierDiffersByFault = "the file has a fault, the old configuration is in force: "

// earlierPhrases are the phrases that only earlier releases compose. They occur in stored events.
const earlierPhrases = `
its postmaster only waits for the archive, or for somebody who receives its log
its agent sees that it does not run
its agent sees that its postmaster is gone
nobody listens there for NAMES
its host acknowledges nothing to NAMES
NAME is silent
NAME is no standby that answers
NAME has other data
its postmaster has been stopped for DURATION
it runs, and cannot be reached by NAMES
it has answered nobody for DURATION
it has answered nobody for DURATION, nor does NAME; only the kernel of its host does
the process that was asked does nothing
the process that was asked works or waits for its turn
no agent can tell why
no new process answers NAMES
it has not taken a write for DURATION, nor the rest of the server's log
it runs, and no member that can serve clients reaches it (NAMES)
by order of an operator
its agent is gone
it is not replaced
nobody takes its place
nobody takes its place yet
it is not pgproxy that promotes
no standby has the rest of its log yet, which it still sends
it is being started again where it was
only NAME could take its place, which is to be copied anew
it has not been seen since the start and has DURATION to come up
no standby with the recorded history can be reached
it was to be copied anew
NAME is to take over by order of an operator, and cannot be promoted yet
what was acknowledged may be on NAMES alone
what was acknowledged may be on a standby that is not in backends alone
what was committed since TIME may be on NAME alone
NAME had more of the log than NAME, and may hold what was acknowledged
NAME lacks log that NAME has
start that server, or give up what it has by pgproxy promote NODE --accept-loss
NAME takes its place when it has replayed its log; no other server has as much
NAME is not a standby that can be reached
NAME does not stream, and would not get the last of the log
the agent of NAME does not answer
the pgproxy of NAME does not answer
it has received all
NAME has not received all in time
it has the log up to LSN on timeline NUMBER
it has the disk
NAME holds the disk
NAME does not have the disk
bring the other host back, or give them up by pgproxy promote NAME --accept-loss
standby NAME takes over by pgproxy promote NAME --accept-loss
a standby has taken its place
NAME and NAME have written without each other, up to SIZE on NAME and SIZE on NAME. Look at both. To throw away what NAME wrote, run there
it answers
promoted by another
it says that it is a standby
its system identifier is NUMBER, the cluster's NUMBER
it says that it is a primary, on timeline NUMBER; the recorded one is NUMBER
it follows timeline NUMBER, the recorded one is NUMBER
a primary on timeline NUMBER, whose primary was another
there was another timeline NUMBER
the pgproxy of its host does not answer
no standby can confirm them
nobody holds it
NAME is gone
NAME has been late for DURATION
NAME has no carrier
pgproxy did not run
NAME refuses its monitor role
its commits wait for a standby, and its agent cannot choose another one
no member is fit to hold it
NAME cannot put it on its interface
a host outside of the cluster uses it`
