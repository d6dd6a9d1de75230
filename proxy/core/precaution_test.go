package core

import (
	"testing"

	"github.com/pgproxy/pgproxy/lb"
)

// doubt changes a verdict as the proxy does while no connection listens for DDL, or after DDL has been reported.
func doubt(v *lb.Verdict, reported bool) {
	if v.Evaluates {
		v.Precaution = !reported && !v.Asks && v.Effects&lb.EffectMayChangeState == 0
		v.Unknown, v.Asks, v.AsksLater = true, true, true
	}
}

// TestLossDuringPrecaution loses the primary while the session waits for the catalog, or for its state query.
func TestLossDuringPrecaution(t *testing.T) {
	const plain, asks = "Q INSERT INTO t VALUES (1)", "Q INSERT INTO asks VALUES (1)"
	for name, tc := range map[string]struct {
		statements        []string
		changed, survives bool
	}{
		"no state":          {statements: []string{plain, plain}, survives: true},
		"state comes first": {statements: []string{asks, plain}},
		"state comes last":  {statements: []string{plain, asks}},
		"temporary table":   {statements: []string{"Q CREATE TEMP TABLE x ()", plain}},
		"DDL is reported":   {statements: []string{plain}, changed: true},
	} {
		for _, catalogReads := range []uint64{0, 2} {
			p := newSharing(t)
			changed := false
			p.env.proof, p.env.adjust = 0, func(v *lb.Verdict) { doubt(v, changed) }
			for _, sql := range tc.statements {
				p.want(name, p.step([]string{sql}, []string{"C INSERT 0 1", "Z I"}), false)
			}
			changed, p.env.readings = tc.changed, catalogReads
			p.core.Settle()
			p.core.ServerLost(Primary, LossPlain)
			if got := p.core.phase == sessionOpen; got != tc.survives {
				t.Errorf("%s, after %d catalog reads: the session survives = %t, want %t", name, catalogReads, got, tc.survives)
			} else if got {
				p.env.proof, p.env.adjust = 1, nil
				p.want("on the next primary", p.step([]string{plain}, []string{"C INSERT 0 1", "Z I"}), true)
			}
		}
	}
}

// TestLossOfPresumedRead loses the primary during a read that has moved there because the catalog was outdated.
func TestLossOfPresumedRead(t *testing.T) {
	outdated := func(reported, asksLater bool) func(*lb.Verdict) {
		return func(v *lb.Verdict) {
			v.PresumedQuiet, v.Precaution, v.AsksLater = v.Quiet, !reported, asksLater
			v.Read, v.Quiet, v.Unknown, v.Asks = false, false, true, true
		}
	}
	for _, asksLater := range []bool{false, true} {
		for name, tc := range map[string]struct {
			sent, lost func(*lb.Verdict)
			repeated   bool
		}{
			"still unconfirmed":     {outdated(false, asksLater), outdated(false, asksLater), true},
			"loaded after DDL":      {outdated(true, asksLater), nil, true},
			"not loaded after DDL":  {outdated(true, asksLater), outdated(true, asksLater), false},
			"it has become a write": {outdated(false, asksLater), func(v *lb.Verdict) { v.Read, v.Quiet = false, false }, false},
		} {
			p := newSharing(t)
			p.env.proof, p.env.adjust = 0, tc.sent
			p.step([]string{"Q SELECT * FROM t"}, nil)
			p.env.adjust = tc.lost
			p.core.ServerLost(Primary, LossPlain)
			if got := p.core.phase == sessionOpen && p.core.exchange.replayPending(); got != tc.repeated {
				t.Errorf("%s, AsksLater %t: the read is repeated = %t, want %t", name, asksLater, got, tc.repeated)
			}
		}
	}
}
