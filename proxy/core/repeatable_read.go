package core

import "github.com/pgproxy/pgproxy/lb"

// SnapshotBalancer is an optional part of an Env. Without it, a read-only REPEATABLE READ transaction is balanced like
// other reads.
type SnapshotBalancer interface {
	// BalancesSnapshots reports whether such a transaction may start on a standby although its BEGIN has no hint.
	BalancesSnapshots() bool
}

// snapshotNeedsPrimary reports whether v is the verdict on the BEGIN of a read-only REPEATABLE READ transaction that must
// start on the primary. Such a transaction could not move there later (standby_tx.go), and applications do not retry it,
// because it never fails with SQLSTATE 40001 on a primary.
func (pl *router) snapshotNeedsPrimary(v *lb.Verdict) bool {
	if v.Effects&lb.EffectIsolation == 0 || !beginsReadOnly(v) || v.Hint == lb.ToStandby {
		return false
	}
	balancer, ok := pl.env.(SnapshotBalancer)
	return ok && !balancer.BalancesSnapshots()
}
