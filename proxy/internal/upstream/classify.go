package upstream

import (
	"regexp"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/catalog"
)

// Reader is the session on whose behalf a query string is classified.
type Reader interface {
	catalog.Waiter
	// DefaultIsolation returns the session's default_transaction_isolation in lower case, or "" if it sets none.
	DefaultIsolation() string
	// StaysOnStandby reports whether the session has a transaction that would fail if it had to leave its standby.
	StaysOnStandby() bool
	// InSessionMode reports whether the session keeps its server connection in any case.
	InSessionMode() bool
}

// Classify analyzes a query string to decide where it may run and what state it leaves. It makes the
// classifier's verdict more conservative if the catalog may be stale, or if a standby has recently rejected
// the statement.
func (d *Database) Classify(sql []byte, by Reader, settings lb.LexSettings, now int64, scratch *lb.Scratch) *lb.Verdict {
	known := d.Catalog.Get(now)
	classifier := d.cluster.Settings().Classifier
	v := classifier.Classify(known.Catalog, settings, sql, scratch)
	switch {
	case known.Catalog == nil && (v.Unknown || len(v.Executes) > 0) && (!d.Catalog.Failing() || by.InSessionMode()):
		// Any table or view may run code that changes the session. Only the catalog can tell what to ask the server for.
		// If its loads keep failing, sessions in transaction mode do not wait, because they would exhaust the pool.
		w := *v
		w.Unknown, w.Asks, w.AsksLater, w.AwaitsCatalog = true, true, true, by.InSessionMode()
		if d.Catalog.Failing() {
			d.Catalog.RecheckUnhurried(by)
		} else {
			d.Catalog.RecheckAfterLoad(by)
		}
		return &w
	case v.Unknown:
		if known.Trust != catalog.TrustProven { // the statement may call a function that was just created
			d.Catalog.RecheckAfterLoad(by)
		}
	case v.Evaluates && known.Trust == catalog.TrustListenerLost && v.Read:
		// DDL may have gone unnoticed, so drop the guarantees that depend on the catalog. The statement still
		// counts as a read, so that a standby can run it while the primary is down.
		w := *v
		clearGuarantees(&w, known.Trust)
		return &w
	case v.Evaluates && known.Trust >= catalog.TrustListenerLost && !cachedCatalogDecides(v, known, by):
		w := notRead(v, routing.Catalog, "the catalog is being read again")
		unreported := known.Trust <= catalog.TrustExpired || known.Unconfirmed && v.Quiet
		w.Precaution = unreported && !v.Asks && v.Effects&lb.EffectMayChangeState == 0
		w.PresumedQuiet, w.Inner = v.Quiet, v.Inner && !known.Trust.Outdated()
		w.Unknown = true
		w.Asks, w.OnlySettings = true, false
		w.AskedSettings = slices.Concat(v.AskedSettings, known.Catalog.ChangedSettings())
		w.AsksLater = w.AsksLater || known.Trust.MayMissSettings()
		if w.AsksLater || w.Effects&lb.EffectMayChangeState != 0 { // the session is pinned until the catalog has been loaded
			d.Catalog.RecheckAfterLoad(by)
		}
		clearGuarantees(w, known.Trust)
		return w
	case (v.Read || v.Inner || v.Conditions != nil) && classifier.Denied(d.Name, scratch, now):
		w := notRead(v, routing.StandbyError, "it recently failed on a standby")
		// If this is an EXECUTE, the prepared statement that it runs must not count as a read either.
		w.Inner = false
		return w
	case v.Effects&lb.EffectBegin != 0 && v.Effects&lb.EffectReadOnly != 0:
		level := by.DefaultIsolation()
		if r := d.cluster.Routing.Load(); level == "" && r != nil {
			level = r.Isolation
		}
		return v.UnderIsolation(level, sql)
	}
	return v
}

// cachedCatalogDecides reports whether a statement may use a standby although the catalog is outdated, because a move to
// the primary would hang or fail. A standby refuses the statement if it has become a write.
func cachedCatalogDecides(v *lb.Verdict, known *catalog.Schema, by Reader) bool {
	standbyCanRun := v.Read || v.Inner || v.Setter || v.Conditions != nil
	return standbyCanRun && (known.Silent || known.Trust.Outdated() && by.StaysOnStandby())
}

// ClassifyBy returns the classifier's own verdict under the given schema, however stale that may be.
func (d *Database) ClassifyBy(known *catalog.Schema, sql []byte, settings lb.LexSettings, scratch *lb.Scratch) *lb.Verdict {
	return d.cluster.Settings().Classifier.Classify(known.Catalog, settings, sql, scratch)
}

// DenyOnStandby routes statements with the same fingerprint as sql to the primary for denyTime.
func (d *Database) DenyOnStandby(sql []byte, settings lb.LexSettings, now int64) {
	c := d.cluster
	c.Settings().Classifier.Deny(d.Name, settings, sql, now, now+int64(denyTime))
	c.denials.Add(1)
	time.AfterFunc(denyTime, func() { c.denials.Add(1) })
}

// Sharing returns the current schema version of the database, and whether its catalog is known to
// be up to date.
func (d *Database) Sharing(by Reader) core.Sharing {
	// The version includes a counter that changes when a statement is barred from standbys or allowed again,
	// so that prepared statements are then reclassified.
	denials := d.cluster.denials.Load()
	known := d.Catalog.Use()
	s := core.Sharing{Schema: known.Version + denials, Traits: known.Catalog.Traits()}
	if r := d.cluster.Routing.Load(); r != nil {
		s.HostsDiffer = r.Hosts != nil
	}
	switch {
	case known.Trust == catalog.TrustProven:
		s.Proof = known.Version
	case known.Trust.Outdated() && by.StaysOnStandby():
		s.Schema = ^s.Schema // the verdicts differ from those outside the transaction
	}
	return s
}

// clearGuarantees clears the guarantees in v that were derived from the catalog, because the objects that the
// statement uses may have changed.
func clearGuarantees(v *lb.Verdict, trust catalog.Trust) {
	v.Clean, v.NoNextval, v.NoCurrval, v.Untyped, v.NoPlans = false, false, false, false, false
	v.HostData = lb.AllHostData
	if trust == catalog.TrustListenerLost {
		v.Reads, v.Writes = presumed(v.Reads), presumed(v.Writes)
	} else {
		v.Reads, v.Writes = lb.Tables{}, lb.Tables{Shared: v.Writes.Shared}
	}
}

func presumed(t lb.Tables) lb.Tables {
	t.Known, t.Presumed = false, t.Known
	return t
}

// notRead returns a copy of v that does not classify the statement as a read, for the given reason.
func notRead(v *lb.Verdict, reason routing.Reason, why string) *lb.Verdict {
	w := *v
	if v.Conditions != nil {
		w = *v.Conditions.Met
	}
	w.Quiet, w.Conditions = false, nil
	if w.Read {
		w.Read, w.Why = false, why
	}
	if w.Reason == routing.Standby {
		w.Reason = reason
	}
	return &w
}

// CatalogChanged handles DDL from a session. It invalidates the catalog of the database and the
// cached role and database information for logins.
func (d *Database) CatalogChanged(sql []byte) {
	d.Catalog.Invalidate(mayNameSettings(sql))
	d.cluster.Connector.AccountsChanged()
}

// namesSettings matches DDL that may add code that changes session settings, such as a function that runs
// SET. It is a rough filter; the event trigger reports a more precise result shortly afterwards.
var namesSettings = regexp.MustCompile(`(?i)set_config|function|procedure|extension|\bdo\b`)

func mayNameSettings(sql []byte) bool {
	return sql == nil || namesSettings.Match(lb.WithoutComments(sql))
}
