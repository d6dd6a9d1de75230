package core

import (
	"slices"

	"github.com/pgproxy/pgproxy/lb"
)

// The core routes a transaction by the modes in its BEGIN and by the defaults that the session had at login. A
// session that has changed those defaults reads from the primary (pinIsolation).

const defaultIsolation = "default_transaction_isolation"

// changesTxDefaults reports whether the entry may give transactions other modes than they had at login.
func (own *settings) changesTxDefaults(e setting) bool {
	switch {
	case slices.ContainsFunc(own.login, func(l setting) bool { return l.sql == e.sql }):
		return false
	case e.sets("default_transaction_read_only"), e.sets("default_transaction_deferrable"):
		return true
	case !e.sets(defaultIsolation):
		return false
	}
	byConfig, _ := own.setConfigSQL(defaultIsolation, "read committed")
	return e.sql != byConfig && lb.RaisesIsolation([]byte(e.sql)) || own.loginRaisesIsolation()
}

// loginRaisesIsolation reports whether the session logged in with a default above READ COMMITTED.
func (own *settings) loginRaisesIsolation() bool {
	return own.env.Classify([]byte("BEGIN READ ONLY")).Effects&lb.EffectIsolation != 0
}

// recheckTxDefaults removes pinIsolation if the committed settings no longer call for it.
func (own *settings) recheckTxDefaults() {
	if own.pinned(pinIsolation) && !slices.ContainsFunc(own.entries, own.changesTxDefaults) {
		own.unpin(pinIsolation)
	}
}
