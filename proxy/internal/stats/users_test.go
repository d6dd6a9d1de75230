package stats

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

func TestUsersAreBounded(t *testing.T) {
	all, now := newUsers(2), time.Now()
	reg := prometheus.NewPedanticRegistry()
	reg.MustRegister(all.Collector(func() map[*User]int { return nil }))
	check := func(series int, want string) {
		t.Helper()
		if got := exposed(t, reg, "pgproxy_user_errors_total"); len(got) != series || !slices.Contains(got, want) {
			t.Fatalf("the series are %q, want %d including %q", got, series, want)
		}
	}
	first := all.Enter("app", "\xff", now)
	first.Failed()
	second := all.Enter("app", "\xfe", now) // both names have the same label
	second.Failed()
	check(1, "database=app user=? 2")
	all.Enter(otherUsers, otherUsers, now).Failed()
	for i := range maxUsers + 9 {
		all.Enter("app", strconv.Itoa(i), now).Failed()
	}
	check(maxUsers+1, "database=(other) user=(other) 11")

	all.Leave(first, now)
	now = now.Add(2 * userRetention)
	all.Enter("late", "a", now).Failed() // the second session still has the place
	all.Leave(second, now)
	all.Enter("late", "b", now.Add(userRetention-time.Second)).Failed()
	check(maxUsers+1, "database=(other) user=(other) 13")
	all.Enter("late", "c", now.Add(userRetention)).Failed()
	check(maxUsers+1, "database=late user=c 1")
}
