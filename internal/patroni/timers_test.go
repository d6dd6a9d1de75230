package patroni

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/suspend"
)

func seconds(ttl, loopWait, retryTimeout time.Duration) timers {
	return timers{ttl * time.Second, loopWait * time.Second, retryTimeout * time.Second}
}

func TestLeaderVersionDeterminesTimers(t *testing.T) {
	for _, test := range []struct {
		leader, standby string
		stored, want    timers
	}{
		{"4.1.5", "4.1.5", seconds(30, 10, 10), seconds(30, 10, 10)},
		{"4.1.5", "4.1.5", seconds(25, 10, 10), seconds(25, 5, 10)},
		{"4.1.5", "4.1.5", seconds(30, 10, 20), seconds(30, 1, 14)},
		{"4.1.5", "4.1.5", seconds(5, 0, 1), seconds(20, 1, 3)},
		{"4.1.5", "4.1.5", timers{}, timers{}},
		{"3.2.0", "3.0.2", seconds(20, 10, 10), seconds(20, 1, 9)},
		{"3.0.2", "4.1.5", seconds(20, 10, 10), seconds(20, 10, 10)},
		{"", "", seconds(5, 1, 1), seconds(5, 1, 1)},
	} {
		k := knowledge{stored: stored{Timers: test.stored}}
		for i, version := range []string{test.leader, test.standby} {
			got := status{Leader: i == 0}
			got.Patroni.Version = version
			k.hear(new(server), suspend.Instant{Time: testStart}, got, nil)
		}
		if got := k.timersAt(testStart); got != test.want {
			t.Errorf("Patroni %q with %v applies %v, want %v", test.leader, test.stored, got, test.want)
		}
	}
}

func TestConfiguredTimers(t *testing.T) {
	for given, want := range map[timers]string{
		{}:                  "<nil>",
		defaultTimers:       "<nil>",
		seconds(30, 0, 10):  "needs ttl, loop_wait and retry_timeout",
		seconds(20, 10, 10): "writes are held; Patroni 3.2 and later apply {ttl: 20s, loop_wait: 1s, retry_timeout: 9s}",
	} {
		if got := fmt.Sprint(Timers(given).validate()); !strings.Contains(got, want) {
			t.Errorf("validate(%v) = %s, want %s", given, got, want)
		}
	}
}
