package member

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestLagMustLast checks that a standby is reported only after an unbroken time beyond the limit.
func TestLagMustLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lagging lasting[string]
		began := time.Now()
		go lagging.watch(t.Context(), lagReportedAfter, func() []string {
			lag := 11.0
			if minute := int(time.Since(began).Minutes()); minute == 1 || minute == 6 {
				lag = 9
			}
			return beyond(10*time.Second, map[string]cluster.Observation{"h2": {LagSeconds: lag}})
		})
		<-time.After(time.Second)
		for minute, want := range []bool{false, false, false, false, true, true, false, false} {
			if since, got := lagging.confirmed()["h2"]; got != want || got && since.Sub(began) != 2*time.Minute {
				t.Errorf("minute %d: reported is %t since %v, want %t since minute 2", minute, got, since, want)
			}
			<-time.After(time.Minute)
		}
	})
	if got := beyond(0, map[string]cluster.Observation{"h2": {LagSeconds: 60}}); got != nil {
		t.Errorf("without a limit, %v are beyond it, want none", got)
	}
}
