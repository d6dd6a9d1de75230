// Package watchdog implements one member of a pgproxy cluster. It manages the membership, elects the leader,
// replicates the cluster state ([cluster.State]) and grants routing leases. It makes no decisions about
// backends: package failover makes those, based on the members' reports.
//
// The package is built on hashicorp/raft. Members share a secret and connect to each other with mutual TLS
// (internal/joining/identity). One port carries two protocols: Raft's own, and HTTP with JSON bodies for calls
// between members. A host with a join token uses the same port (guests.go).
// A standalone pgproxy runs the same code as a Raft cluster of one, and opens no port.
//
// Terms:
//   - L is the length of a lease (watchdog.lease).
//   - S1 to S13 are the safety rules in docs/dev/safety.md.
//   - A Raft server is one incarnation of a member. A member becomes a new Raft server whenever it starts
//     with an empty data_dir. It is "empty" until it joins a cluster.
//   - A published host is a member that has described itself in the cluster state, so that the files of the
//     others need not list it. hosts.go combines both sources.
//   - A link is the way to one address of another member. links.go describes how a lost link is replaced, and
//     link_attempts.go how often a member connects.
//   - In a quorum round, the leader sends a fresh nonce to all voters, and a majority must echo it (S1).
//   - The barrier is the point in a failover or switchover after which no lease may name the old primary
//     (S2). It is unrelated to raft.Barrier.
//
// Guarantees:
//  1. The cluster state changes only through cluster.Apply, in Raft log order. An entry or snapshot that this
//     version does not understand makes Run return an error. It is never skipped.
//  2. A lease ends at most L after the leader sent a nonce that a majority echoed without knowing of a newer
//     leader (S1). The lease on the primary also ends when the member applies a barrier.
//  3. BarrierPassed returns true only if no member can still hold a lease on the old primary (S2).
//  4. A member that lost its data_dir has no vote until the leader has replaced its old Raft server with the
//     new one. Members that lost their data therefore cannot form a majority.
//  5. Only a takeover creates a majority from fewer members (S10). It changes the cluster ID, and members
//     with different IDs exchange no Raft messages. Run stops and restarts Raft for a takeover, and when this
//     member leaves its cluster for a newer one (S11). In the second case the epoch of State can decrease.
//
// A lease does not replace fencing for a process that does not check the lease against the clock before each
// step.
//
// Electing a new leader takes one to three heartbeat timeouts plus the election itself, with pre-vote enabled
// (see Default). Transfer changes the leader faster.
//
// Goroutines:
//
//	name                        responsible for          driven by          ends when
//	Run                         the files and Raft       -                  ctx ends or fail is called
//	listener.run                the port                 connections        Run returns
//	listener.admit              one TLS handshake        one connection     it is done, or after 5 s
//	dropRevoked                 closing all connections  a removed secret   ctx ends
//	serveGuest                  one join request         listener.admit     it is done, or after 30 s
//	serve                       incoming calls           the listener       Run returns
//	followLeader                tracking the leader      Raft               ctx ends
//	requestLeases               this member's lease      a timer, Nudge     ctx ends
//	onNewLeader                 aborting one request     leaderChanged      the request ends
//	followHosts                 the published hosts      the cluster state  ctx ends
//	watchMembers                joining, member lists    a timer            ctx ends
//	watchIdentities             takeovers of others      a timer            ctx ends
//	watchReleases               earlier releases         a timer            the level is cluster.MinFormat
//	watchSurvivors              the hosts that are on    a timer            ctx ends
//	watchPartner                watchdog.two_hosts       a timer            ctx ends
//	fencer.start                one run of the agent     watchPartner       it is done or canceled
//	checkFenceDevice            the fence device         a timer            ctx ends
//	seekLeader                  finding a lost leader    Raft               ctx ends
//	checkLinks                  the checks of the links  reloads            ctx ends
//	pingUntilFailure            checking one link        a timer            ctx ends, or the link is dropped
//	checkPath                   one link's blockages     a timer            ctx ends, or the link is dropped
//	connect                     one attempt of dialAny   -                  dialAny returns
//	CheckUnique                 one own address          -                  CheckUnique returns
//	leadership.run              periodic test writes     a timer            the leadership ends
//	leadership.runQuorumRounds  quorum rounds            requests           the leadership ends
//	leadership.sendNonce        one nonce request        -                  it is done, or after L/2
//	CancelElsewhere             one cancel call          -                  it is done, or ctx ends
//	leadership.runMembership    the Raft configuration   requests, a timer  the leadership ends
//	leadership.runMarks         State.Marks              ticks, State       the leadership ends
//	leadership.runHandover      leadership transfers     requests           the leadership ends
//	leadership.resignIfUseless  giving up the lead       a timer            the leadership ends
//	commitBarrier, propose      one Raft log entry       -                  it commits, or Raft stops
//
// Raft's own goroutines are described under "threads" in docs/README.md of hashicorp/raft. See also Ongaro's
// thesis, chapters 3, 4 (membership) and 9.6 (pre-vote).
package watchdog
