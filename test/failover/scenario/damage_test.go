package scenario

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

func TestDamageJustified(t *testing.T) {
	const (
		crash   = "LOG:  database system shutdown was interrupted; last known up at 2026-01-01 10:00:00 UTC"
		rebuild = `level=INFO msg="rebuild from h3: a rebuild was requested"`
		rewind  = `level=INFO msg="rewind from h3: the server has diverged"`
		fence   = `level=INFO msg="fence: the member has no lease"`
	)
	primary, standby := &rig.Host{Name: "h1"}, &rig.Host{Name: "h2"}
	promote := injection{part: "operator", host: standby}
	kill := injection{part: "server of h1", host: primary, mayReplace: "h1"}
	cut := injection{part: "network", host: standby, mayReplace: "h2"}
	for name, tc := range map[string]struct {
		host  *rig.Host
		lines []string
		round []injection
		want  bool
	}{
		"a switchover crashes the primary":    {primary, []string{crash}, []injection{promote}, false},
		"a switchover needs a rewind":         {primary, []string{rewind, crash}, []injection{promote}, false},
		"a switchover rebuilds its target":    {standby, []string{rebuild}, []injection{promote}, false},
		"a failover rebuilds a standby":       {standby, []string{rewind, rebuild}, []injection{kill}, false},
		"a failover crashes a standby":        {standby, []string{crash}, []injection{kill}, false},
		"a standby is cut off and crashes":    {standby, []string{crash}, []injection{cut}, false},
		"a failover rewinds a standby":        {standby, []string{rewind, crash}, []injection{kill}, true},
		"a killed server recovers":            {primary, []string{crash}, []injection{kill}, true},
		"a primary loses its majority":        {primary, []string{fence, crash}, []injection{cut}, true},
		"a target is cut off in a switchover": {standby, []string{rebuild}, []injection{promote, cut}, true},
		"an operator orders a rebuild":        {standby, []string{rebuild, crash}, []injection{{damages: []*rig.Host{standby}}}, true},
	} {
		if err := damageJustified(tc.host, primary, tc.lines, tc.round); (err == nil) != tc.want {
			t.Errorf("%s: got error %v, want justified = %t", name, err, tc.want)
		}
	}
}
