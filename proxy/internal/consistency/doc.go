// Package consistency records what a read on a standby has to wait for.
//
// [WriteTracker] and [LastWrites] provide read-your-writes. They store each write as the number of a round of WAL
// position sampling, by table and by user. [VisibilityChecker] provides monotonic reads for a session that
// moves from a standby to the primary, and [MoveLimit] keeps such moves rare. [LateStandbys] and [Series] find the reads
// for which a wait until the standby has all commits is not worthwhile, and [Relief] keeps a busy primary from prolonging it.
package consistency
