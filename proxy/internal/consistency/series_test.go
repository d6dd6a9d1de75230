package consistency

import (
	"testing"
	"time"
)

// TestSeries checks the share of a session's reads that runs on the primary.
func TestSeries(t *testing.T) {
	const us, ms = time.Microsecond, time.Millisecond
	for name, tt := range map[string]struct {
		think, wait, standby, primary time.Duration
		hiccup                        time.Duration // added to every 1000th read on the primary
		least, most                   float64
	}{
		"reads by key":                    {think: 30 * us, wait: 150 * us, standby: 60 * us, primary: 60 * us, least: 0.99, most: 1},
		"reads by key, with hiccups":      {think: 30 * us, wait: 150 * us, standby: 60 * us, primary: 60 * us, hiccup: 10 * ms, least: 0.99, most: 1},
		"reads by key in another zone":    {wait: 2 * ms, standby: 2 * ms, primary: 2 * ms, least: 0.95, most: 1},
		"occasional reads":                {think: 5 * ms, wait: 500 * us, standby: 200 * us, primary: 200 * us},
		"slow reads":                      {wait: 500 * us, standby: 3 * ms, primary: 3 * ms},
		"slow reads and a slow replay":    {wait: 10 * ms, standby: 5 * ms, primary: 5 * ms},
		"a busy primary":                  {wait: 3 * ms, standby: ms, primary: 10 * ms, least: 0.001, most: 0.03},
		"a primary that is always slower": {wait: 200 * us, standby: 100 * us, primary: 2 * ms, least: 0.001, most: 0.01},
	} {
		var s Series
		now, reads, onPrimary := int64(time.Hour), 0, 0
		for end := now + int64(10*time.Second); now < end; reads++ {
			if now += int64(tt.think); !s.OnPrimary(now) {
				now += int64(tt.wait)
				s.Waited(now, tt.wait)
				now += int64(tt.standby)
				s.RanOnStandby(now, tt.standby)
				continue
			}
			took := tt.primary
			if onPrimary++; onPrimary%1000 == 0 {
				took += tt.hiccup
			}
			now += int64(took)
			s.RanOnPrimary(took)
		}
		if share := float64(onPrimary) / float64(reads); share < tt.least || share > tt.most {
			t.Errorf("%s: the primary gets %.3f of the reads, want %v to %v", name, share, tt.least, tt.most)
		}
	}
}
