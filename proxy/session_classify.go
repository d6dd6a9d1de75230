package proxy

import (
	"regexp"
	"slices"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// Classify returns the verdict on a text for the session's database.
func (e *sessionEnv) Classify(sql []byte) *lb.Verdict {
	sh := e.shared
	known := e.catalog.get(e.time())
	classifier := sh.classifier.Load()
	buf, _ := scratches.Get().(*scratch)
	defer scratches.Put(buf)
	v := classifier.Classify(known.catalog, e.settings, sql, &buf.Scratch)
	switch {
	case v.Unknown:
		if known.trust != trustProven { // what it calls may have been made a moment ago
			e.catalog.recheckAfterLoad(e.session)
		}
	case v.Evaluates && known.trust == trustListenerLost && v.Read:
		w := *v // a standby can answer it while the primary is away
		unprove(&w)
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
		unprove(w)
		return w
	case (v.Read || v.Inner) && classifier.Denied(e.session.client.Database, &buf.Scratch, e.time()):
		w := notRead(v, "a standby has refused it")
		w.Inner = false // of an EXECUTE
		return w
	case v.Effects&lb.EffectBegin != 0 && v.Effects&lb.EffectReadOnly != 0:
		return v.UnderIsolation(e.session.client.defaultIsolation(), sql)
	}
	return v
}

// CatalogReads counts the attempts to read the catalog of the session's database.
func (e *sessionEnv) CatalogReads() uint64 { return e.catalog.attempts.Load() }

// Sharing tells what is proven of the session's database now.
func (e *sessionEnv) Sharing() session.Sharing {
	denials := e.shared.denials.Load() // prepared statements are classified again after each
	known := e.catalog.current.Load()
	s := session.Sharing{Schema: known.version + denials, Traits: known.catalog.Traits()}
	if known.trust == trustProven {
		s.Proof = known.version
	}
	return s
}

// SetConfig tells what the calls of set_config in a statement set.
func (e *sessionEnv) SetConfig(sql []byte) ([]lb.ConfigChange, bool) {
	return lb.SetConfig(sql, e.settings)
}

// unprove takes back what a catalog has proven: what the statement calls may be something else by now.
func unprove(v *lb.Verdict) {
	v.Clean, v.NoNextval, v.NoCurrval, v.Untyped, v.NoPlans = false, false, false, false, false
	v.Reads, v.Writes = lb.Tables{}, lb.Tables{Shared: v.Writes.Shared}
}

// notRead is the verdict on a statement that must not be taken for a read now.
func notRead(v *lb.Verdict, why string) *lb.Verdict {
	w := *v
	w.Quiet = false
	if w.Read {
		w.Read, w.Why = false, why
	}
	return &w
}

// CatalogChanged has the catalog of the session's database read again, and the role and the database of the next login.
func (e *sessionEnv) CatalogChanged(sql []byte) {
	e.catalog.invalidate(mayNameSettings(sql))
	e.shared.connector.AccountsChanged()
}

// namesSettings finds what can bring names of settings that the catalog lacks. The event trigger looks
// closer, a little later.
var namesSettings = regexp.MustCompile(`(?i)set_config|function|procedure|extension|\bdo\b`)

func mayNameSettings(sql []byte) bool { return sql == nil || namesSettings.Match(sql) }
