package lb

import (
	"strings"

	"github.com/pgproxy/pgproxy/internal/routing"
)

// countedAs returns Verdict.Reason for the statement that p has classified.
func (p *classification) countedAs(st statement) routing.Reason {
	switch {
	case p.read:
		return routing.Standby
	case st[0].is("declare"):
		return routing.Batch
	case !isQuery(st) || p.effects&EffectSetConfig != 0:
		return routing.None
	}
	locks, system := p.effects&(EffectSessionLock|EffectUnpin) != 0, false
	for i, t := range st {
		switch before := st.at(i - 1); {
		case (t.is("update") || t.is("share")) && (before.is("for") || before.is("key")):
			locks = true
		case t.is("into") || t.is("update") || t.is("delete"):
			return routing.None
		case t.ident() && systemName(t.text):
			locks, system = locks || strings.Contains(t.text, "_advisory_"), true
		}
	}
	switch {
	case locks:
		return routing.Lock
	case p.unknown:
		return routing.Catalog
	case !p.quiet && (len(p.writes) > 0 || p.facts&(factVisibleWrite|factNextval) != 0):
		return routing.None
	case p.quiet || system:
		return routing.ServerSpecific
	}
	return routing.Function
}

// combineReasons returns Verdict.Reason for two parts of one query string.
func combineReasons(a, b routing.Reason) routing.Reason {
	if a != b && max(a, b) == routing.Standby { // a read, and a statement that is not a query
		return routing.Batch
	}
	return max(a, b)
}
