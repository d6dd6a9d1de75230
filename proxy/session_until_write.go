package proxy

import (
	"cmp"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/internal/stats"
)

// StartTxClock implements core.Env.
func (e *sessionEnv) StartTxClock() { e.movableTxBegan = e.time() }

// TxAge implements core.Env.
func (e *sessionEnv) TxAge() time.Duration { return time.Duration(max(e.time()-e.movableTxBegan, 0)) }

// BalancesTx implements core.Env. If the reads need a transaction to be READ COMMITTED, only a standby makes
// it worthwhile to begin late on the primary.
func (e *sessionEnv) BalancesTx(namesLevel bool) bool {
	cfg := &e.cluster.Settings().Balance
	if cfg.Transactions != lb.TransactionsUntilWrite || e.session.client.readOnly {
		return false
	}
	r := e.cluster.Routing.Load()
	return e.DefaultsToReadCommitted() ||
		namesLevel && cfg.Mode != lb.ModeOff && cfg.Consistency != lb.ConsistencyPrimary && r != nil && len(r.Standbys) > 0
}

// DefaultsToReadCommitted implements core.Env.
func (e *sessionEnv) DefaultsToReadCommitted() bool {
	r := e.cluster.Routing.Load()
	return r != nil && strings.HasPrefix(cmp.Or(e.DefaultIsolation(), r.Isolation), "read ")
}

// TxEndedUnopened implements core.Env.
func (e *sessionEnv) TxEndedUnopened() {
	e.stats.Add(stats.UnopenedTransactions, 1)
	e.countTransaction(e.time())
	e.session.clock.committed = true // the next BEGIN may follow in the same packet
}

// TxLeftStandby implements core.Env.
func (e *sessionEnv) TxLeftStandby(moved bool) { e.cluster.Metrics.TxLeftStandby(e.shard, moved) }
