// Package watchdog is one member of the group of pgproxies that watch each other. It
// keeps the membership, elects the leader, replicates the cluster.State and grants the
// routing leases. It decides nothing about backends: failover does, from the members'
// reports.
//
// It stands on hashicorp/raft. Members that have the same secret connect by
// mutual TLS (internal/identity) to one port, which two protocols share: raft's own,
// and HTTP with JSON for the members' calls. A lone pgproxy is a raft cluster of one,
// on the same code, without a port.
//
// What it guarantees:
//  1. State changes in the order of one log, by cluster.Apply; an entry or snapshot
//     that this program does not know ends Run, it is never skipped.
//  2. Until is never later than L after the sending of a nonce that a majority echoed
//     while it knew of no newer leader (S1), and not beyond a barrier that is in State.
//  3. BarrierPassed is true only when no member can hold a lease on the old primary (S2).
//  4. A member that lost its data_dir is another server, without a vote until the
//     leader has replaced the old one: it makes no majority that has forgotten.
//
// What it does not: leases are not a substitute for a fence where a process does not
// compare Until with the clock before each step.
//
// The wait for a new leader is one to three heartbeats and an election (pre-vote is on);
// see Default. Leaders hand over quicker with Transfer.
//
// Goroutines:
//
//	name                owner of                    fed by                    ends when
//	Run                 the files, raft             -                         ctx ends, or fail
//	listener.run        the port                    connections               Run is over
//	listener.admit      one handshake               one connection            handed over; 5 s
//	serve               the calls of others         listener                  Run is over
//	followLeader        who leads                   raft                      ctx ends
//	requestLeases       this member's lease         a timer, Nudge            ctx ends
//	cancelOnNewLeader   one request's end           leaderChanged             the request ends
//	watchMembers        joining, comparing files    a timer                   ctx ends
//	seekLeader          asking who leads            raft                      ctx ends
//	leadership.run      one leadership, its pulse   a timer                   it ends
//	leadership.runQuorumRounds  rounds of S1        requests                  the leadership ends
//	leadership.askVoter one question of a round     -                         answered; L/2
//	CancelElsewhere     one question to a member    -                         answered; its caller's ctx
//	leadership.runMembership raft's configuration   requests, a timer         the leadership ends
//	leadership.runHandover who should lead          requests                  the leadership ends
//	write, propose      one entry of raft           -                         committed, or raft ends
//
// raft's own goroutines are in its docs/README.md, "threads". References: Ongaro's
// thesis, chapters 3, 4 (membership) and 9.6 (pre-vote).
package watchdog
