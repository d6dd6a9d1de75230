package proxy

import (
	"cmp"
	"strings"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/session"
)

var _ session.TxBalancer = (*sessionEnv)(nil)

// BalancesTx implements session.TxBalancer.
func (e *sessionEnv) BalancesTx(namesLevel bool) bool {
	cfg := &e.cluster.Settings().Balance
	if cfg.Transactions != lb.TransactionsUntilWrite || cfg.Mode == lb.ModeOff || cfg.Consistency == lb.ConsistencyPrimary || e.session.client.readOnly {
		return false
	}
	r := e.cluster.Routing.Load()
	return r != nil && len(r.Standbys) > 0 && (namesLevel || strings.HasPrefix(cmp.Or(e.DefaultIsolation(), r.Isolation), "read "))
}

// TxLeftStandby implements session.TxBalancer.
func (e *sessionEnv) TxLeftStandby(moved bool) { e.cluster.Metrics.TxLeftStandby(moved) }
