package core

// With pool.prepare_by_key, the core prepares a read by key (lb.Verdict.Keyed) that no rule of pool.prepare covers. The rules
// of auto_prepare.go apply, with these differences:
//
//  1. The statement depends on no report of schema changes, only on its guards (guards.go). The batch must include the
//     client's Parse, and every constant that a simple query compares becomes a parameter.
//  2. The cached catalog may be outdated, so the statement may have side effects. The read therefore gets no second try once
//     its Execute may have begun. Its plan evaluates nothing that the client's own would not.
//  3. The statement has no trials. It is prepared again after maxSpent executions, of which a slow one counts as several,
//     because a table that has grown would keep its sequential scan.
//  4. A connection that has reached pool.statements makes room only once in evictEvery tries, so that many different reads
//     neither keep replacing each other nor evict the clients' own statements.
//  5. The session has set no custom setting. The table may have got a policy that the catalog lacks, and a plan would keep
//     the tenant that an IMMUTABLE function of that policy has returned.
const (
	maxSpent   = 400
	evictEvery = 251 // a prime, so that no pattern of reads always misses its turn
)

// prepareTerms returns how to treat a plain read. keyed is true if it is a read by key, and ruled if a rule of pool.prepare
// would cover its form. The rule takes precedence, because its statements need fewer guards.
func (c *Core) prepareTerms(keyed, ruled bool) (PrepareMode, PrepareTerms) {
	mode, terms := c.env.PrepareTerms()
	if !ruled {
		mode = PrepareOff
	}
	sharing := c.exchange.batchSharing()
	hasTenant := c.settings.hasTenant() || c.exchange.inStandbyTx() // see atRestWithTenant
	plansLast := !hasTenant && (!sharing.FoldsSettings || !c.exchange.pooled())
	if terms.ByKey = terms.ByKey && keyed && plansLast && (mode != PrepareOn || terms.Proof == 0); terms.ByKey {
		return PrepareOn, PrepareTerms{ByKey: true, Proof: sharing.Schema, Rule: terms.Rule}
	}
	return mode, terms
}

// admitsKeyed applies rule 4 to a statement that the connection lacks.
func (p preparer) admitsKeyed() bool {
	if p.hasRoomFor(2) {
		return true
	}
	p.s.uses++
	return p.s.uses%evictEvery == 0
}
