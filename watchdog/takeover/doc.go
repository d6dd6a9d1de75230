// Package takeover holds the rules by which one member continues a cluster without a majority (docs/two-hosts.md).
// It does no I/O and reads no clock, so the simulation runs the same code as the watchdog.
//
// A takeover gives the cluster a new ID and leaves one voter. [Situation.Loss] determines whether it needs an
// operator's acceptance of lost commits, and [Situation.Compare] and [Situation.CompareStopped] whether another
// server has them (S10). [Situation.BestHost] chooses the host that status advises.
// [Start.MayVote] and [Meet] determine what a member does when it starts,
// and when it meets a member with another cluster ID (S11). [Situation.Next] and [MayHandBack] determine what
// one of two members does by itself (S12).
package takeover
