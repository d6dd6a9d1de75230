package health

import (
	"testing"
	"time"
)

func TestClockRange(t *testing.T) {
	const ms = time.Millisecond
	measure := func(ahead time.Duration, took ...time.Duration) (c clockRange) {
		now := time.Second
		for _, d := range took {
			// the server does not read its clock at the midpoint of the round trip
			c = c.withSample(now+d/3+ahead, now, now+d)
			now += time.Second
		}
		return c
	}
	primary := measure(time.Hour, 2*ms)
	for _, c := range []struct {
		name    string
		standby clockRange
		off     bool
	}{
		{"the same clock", measure(time.Hour, 2*ms), false},
		{"nothing is known", clockRange{}, true},
		{"behind", measure(time.Hour-10*ms, 2*ms), true},
		{"ahead", measure(time.Hour+10*ms, 2*ms), true},
		{"a slow answer says nothing", measure(time.Hour, 200*ms), true},
		{"a quick one before it does", measure(time.Hour, 2*ms, 200*ms, 300*ms), false},
		{"and one behind it", measure(time.Hour, 200*ms, 2*ms), false},
		{"it was set meanwhile", measure(time.Hour, 2*ms).withSample(10*time.Second+time.Hour-2*time.Second, 10*time.Second, 10*time.Second+2*ms), true},
	} {
		if got := c.standby.mayDifferFrom(primary); got != c.off {
			t.Errorf("%s: off is %t (%+v, the primary's %+v)", c.name, got, c.standby, primary)
		}
	}
}
