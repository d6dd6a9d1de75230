package core

import "github.com/pgproxy/pgproxy/lb"

// snapshotNeedsPrimary reports whether v is the verdict on the BEGIN of a read-only REPEATABLE READ transaction that must
// start on the primary. Such a transaction could not move there later (standby_tx.go), and applications do not retry it,
// because it never fails with SQLSTATE 40001 on a primary.
func (pl *router) snapshotNeedsPrimary(v *lb.Verdict) bool {
	if v.Effects&lb.EffectIsolation == 0 || !beginsReadOnly(v) || v.Hint == lb.ToStandby {
		return false
	}
	return !pl.env.BalancesSnapshots()
}
