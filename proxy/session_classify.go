package proxy

import (
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/core"
)

// Classify analyzes a query string to decide where it may run and what state it leaves.
func (e *sessionEnv) Classify(sql []byte) *lb.Verdict {
	return e.database.Classify(sql, e, e.settings, e.time(), e.scratch())
}

// scratch returns the classifier's buffer of the event loop that is serving the session, or else a new one.
func (e *sessionEnv) scratch() *lb.Scratch {
	if l := e.session.io.serving; l != nil {
		return &l.scratch
	}
	return new(lb.Scratch)
}

// Recheck implements upstream.Reader.
func (e *sessionEnv) Recheck() { e.session.recheck() }

// DefaultIsolation implements upstream.Reader.
func (e *sessionEnv) DefaultIsolation() string { return e.session.client.defaultIsolation() }

// StaysOnStandby implements upstream.Reader.
func (e *sessionEnv) StaysOnStandby() bool {
	machine := e.session.mu.core
	return machine != nil && machine.StaysOnStandby()
}

// InSessionMode implements upstream.Reader.
func (e *sessionEnv) InSessionMode() bool { return !e.session.client.transactionMode }

// Sharing returns the current schema version of the session's database, and whether its catalog is known to
// be up to date.
func (e *sessionEnv) Sharing() core.Sharing { return e.database.Sharing(e) }

// CatalogChanged handles DDL from this session.
func (e *sessionEnv) CatalogChanged(sql []byte) { e.database.CatalogChanged(sql) }

// DenyOnStandby routes statements with the same fingerprint as sql to the primary for some minutes.
func (e *sessionEnv) DenyOnStandby(sql []byte) { e.database.DenyOnStandby(sql, e.settings, e.time()) }

// CatalogReads returns the number of attempts to load the catalog of the session's database.
func (e *sessionEnv) CatalogReads() uint64 { return e.database.Catalog.Attempts() }

// SetConfig returns the settings that the set_config calls in sql change. It returns false if they cannot be
// determined.
func (e *sessionEnv) SetConfig(sql []byte) ([]lb.ConfigChange, bool) {
	return lb.SetConfig(sql, e.settings)
}

// NotePrimaryOnly records that a standby could not finish a read-only transaction. first is the verdict on
// that transaction's first query. For some minutes, read-only transactions that start with the same query go to
// the primary.
func (e *sessionEnv) NotePrimaryOnly(first *lb.Verdict) {
	e.cluster.PrimaryOnlyReads.Add(first, e.time())
}

// IsPrimaryOnly reports whether a standby recently failed to finish a read-only transaction that began with
// the same query.
func (e *sessionEnv) IsPrimaryOnly(first *lb.Verdict) bool {
	return e.cluster.PrimaryOnlyReads.Has(first, e.time)
}

// NoteNoLastValue records that pgproxy's own query for lastval() failed after the statement with verdict v,
// so that the failing query is not repeated for some minutes.
func (e *sessionEnv) NoteNoLastValue(v *lb.Verdict) { e.cluster.NoLastVal.Add(v, e.time()) }

// HasNoLastValue reports whether pgproxy's own query for lastval() recently failed after the statement with
// verdict v.
func (e *sessionEnv) HasNoLastValue(v *lb.Verdict) bool { return e.cluster.NoLastVal.Has(v, e.time) }

// ReadsFollowWrites implements core.Env.
func (e *sessionEnv) ReadsFollowWrites() bool {
	return !e.session.client.readOnly && e.cluster.Settings().Balance.Consistency != lb.ConsistencyEventual
}
