package proxy

import (
	"regexp"
	"slices"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// Classify analyzes a query string to decide where it may run and what state it leaves. It makes the
// classifier's verdict more conservative if the catalog may be stale, or if a standby has recently rejected
// the statement.
func (e *sessionEnv) Classify(sql []byte) *lb.Verdict {
	sh := e.shared
	known := e.catalog.get(e.time())
	classifier := sh.classifier.Load()
	buf, _ := scratches.Get().(*scratch)
	defer scratches.Put(buf)
	v := classifier.Classify(known.catalog, e.settings, sql, &buf.Scratch)
	switch {
	case v.Unknown:
		if known.trust != trustProven { // the statement may call a function that was just created
			e.catalog.recheckAfterLoad(e.session)
		}
	case v.Evaluates && known.trust == trustListenerLost && v.Read:
		// DDL may have gone unnoticed, so drop the guarantees that depend on the catalog. The statement still
		// counts as a read, so that a standby can run it while the primary is down.
		w := *v
		clearGuarantees(&w)
		return &w
	case v.Evaluates && known.trust >= trustListenerLost:
		w := notRead(v, "the catalog is being read again")
		w.Unknown = true
		w.Asks, w.OnlySettings = true, false
		w.AskedSettings = slices.Concat(v.AskedSettings, known.catalog.ChangedSettings())
		if known.trust.mayMissSettings() {
			w.AsksLater = true
			e.catalog.recheckAfterLoad(e.session)
		}
		clearGuarantees(w)
		return w
	case (v.Read || v.Inner) && classifier.Denied(e.session.client.Database, &buf.Scratch, e.time()):
		w := notRead(v, "it recently failed on a standby")
		// If this is an EXECUTE, the prepared statement that it runs must not count as a read either.
		w.Inner = false
		return w
	case v.Effects&lb.EffectBegin != 0 && v.Effects&lb.EffectReadOnly != 0:
		return v.UnderIsolation(e.session.client.defaultIsolation(), sql)
	}
	return v
}

// CatalogReads returns the number of attempts to load the catalog of the session's database.
func (e *sessionEnv) CatalogReads() uint64 { return e.catalog.attempts.Load() }

// Sharing returns the current schema version of the session's database, and whether its catalog is known to
// be up to date.
func (e *sessionEnv) Sharing() session.Sharing {
	// The version includes a counter that changes when a statement is barred from standbys or allowed again,
	// so that prepared statements are then reclassified.
	denials := e.shared.denials.Load()
	known := e.catalog.current.Load()
	s := session.Sharing{Schema: known.version + denials, Traits: known.catalog.Traits()}
	if known.trust == trustProven {
		s.Proof = known.version
	}
	return s
}

// SetConfig returns the settings that the set_config calls in sql change. It returns false if they cannot be
// determined.
func (e *sessionEnv) SetConfig(sql []byte) ([]lb.ConfigChange, bool) {
	return lb.SetConfig(sql, e.settings)
}

// clearGuarantees clears the guarantees in v that were derived from the catalog, because the objects that the
// statement uses may have changed.
func clearGuarantees(v *lb.Verdict) {
	v.Clean, v.NoNextval, v.NoCurrval, v.Untyped, v.NoPlans = false, false, false, false, false
	v.Reads, v.Writes = lb.Tables{}, lb.Tables{Shared: v.Writes.Shared}
}

// notRead returns a copy of v that does not classify the statement as a read. why is recorded as the reason.
func notRead(v *lb.Verdict, why string) *lb.Verdict {
	w := *v
	w.Quiet = false
	if w.Read {
		w.Read, w.Why = false, why
	}
	return &w
}

// CatalogChanged handles DDL from this session. It invalidates the catalog of the session's database and the
// cached role and database information for logins.
func (e *sessionEnv) CatalogChanged(sql []byte) {
	e.catalog.invalidate(mayNameSettings(sql))
	e.shared.connector.AccountsChanged()
}

// namesSettings matches DDL that may add code that changes session settings, such as a function that runs
// SET. It is a rough filter; the event trigger reports a more precise result shortly afterwards.
var namesSettings = regexp.MustCompile(`(?i)set_config|function|procedure|extension|\bdo\b`)

func mayNameSettings(sql []byte) bool { return sql == nil || namesSettings.Match(sql) }
