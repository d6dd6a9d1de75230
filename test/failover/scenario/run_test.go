package scenario

import (
	"context"
	"errors"
	"strings"
	"testing"
)

// TestSameRows checks that sameRows tolerates a write that reaches the primary late, and fails if a write
// never reaches the standby.
func TestSameRows(t *testing.T) {
	for what, c := range map[string]struct {
		primary, standby []string // successive query results; the last one repeats
		same             bool
	}{
		"at once":       {[]string{"1"}, []string{"1"}, true},
		"a late write":  {[]string{"1", "2"}, []string{"2"}, true},
		"a slow one":    {[]string{"2"}, []string{"1", "1", "2"}, true},
		"a lost row":    {[]string{"2"}, []string{"1"}, false},
		"lost and late": {[]string{"1", "2"}, []string{"0", "1"}, false},
	} {
		ctx, cancel := context.WithCancel(t.Context())
		asked := 0
		answer := func(all *[]string) func(context.Context, string) (string, error) {
			return func(context.Context, string) (string, error) {
				if asked++; asked > 20 {
					cancel()
				}
				now := (*all)[0]
				*all = (*all)[min(1, len(*all)-1):]
				return now, nil
			}
		}
		err := sameRows(ctx, what, answer(&c.primary), answer(&c.standby))
		if cancel(); (err == nil) != c.same || err != nil && !errors.Is(err, context.Canceled) || err != nil && !strings.Contains(err.Error(), "want 2") {
			t.Errorf("%s: %v, want the same: %t", what, err, c.same)
		}
	}
}
