// Package lease computes routing leases (rules S1 and S2 in docs/dev/safety.md). A [Holder] determines how long
// a member may send to the primary. A [Grantor] determines when the leader may proceed with a failover
// because no member can still use the old primary. The package reads no clock, does no I/O and starts no
// goroutines. The caller passes in all times, so a simulation can drive it.
//
// All times given to a Grantor come from the leader's clock, and all times given to a Holder come from that
// member's clock. They must have a monotonic reading. Only durations cross the network, so the clocks of two
// hosts are never compared.
//
// With L as the configured lease length, every lease ends before a newer leader proceeds. In real time:
//
//	event                         time
//	the member sends its request  requested
//	the leader sends a nonce      sent; the majority's echo proves that no newer leader existed then
//	the leader responds           granted, with Length = L - (granted - sent)
//	the lease ends                requested + Length <= granted + Length = sent + L
//	a newer leader starts         after sent, and then waits L before it proceeds
//
// A clock may run one percent fast or slow. The member therefore uses one percent less than Length, and the
// leader waits one percent more than L.
//
// The caller must follow these rules:
//  1. Use one Grantor for each leadership, and only after the leader has applied an entry of its own term
//     (raft.Barrier). A new leader has every committed entry in its Raft log, but until it has applied them,
//     its state may still name the old primary.
//  2. The quorum round for a request may have started before the request arrived. A majority must have echoed
//     its nonce, and each voter must have checked, after receiving the nonce, that it knows no term higher
//     than the Grantor's.
//  3. For each request, call Acknowledge before Grant. Drop a request if a later one from the same member has
//     overtaken it.
//  4. A member acknowledges an operation only after it has closed its connections to the old primary and has
//     called Holder.Apply with the state in which the barrier has begun.
//  5. Compare Holder.Until with a fresh clock reading before each send to the primary, and again after each
//     receive, before forwarding the response.
//
// A Grantor is not safe for concurrent use. A Holder is an immutable value, which the caller can keep in an
// atomic.Pointer.
package lease
