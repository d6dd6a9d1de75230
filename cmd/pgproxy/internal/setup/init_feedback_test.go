package setup

import (
	"fmt"
	"regexp"
	"testing"
)

func TestFeedbackSteps(t *testing.T) {
	for _, c := range []struct {
		set                       bool
		value, delay, alter, want string
	}{
		{false, "off", "0", "", "^Turn on.*bloat"},
		{true, "off", "0", "on", "^$"},
		{true, "on", "0", "on", "^$"},
		{false, "off", "1000", "on", "^Leave.*recovery_min_apply_delay"},
		{true, "on", "1000", "on", "^Leave.*WARNING.*recovery_min_apply_delay"},
		{false, "off", "0", "off", "^Leave.*WARNING.*allow_alter_system"},
	} {
		settings := map[string]string{"hot_standby_feedback": c.value, "recovery_min_apply_delay": c.delay, "allow_alter_system": c.alter}
		got := ""
		for _, s := range feedbackSteps(nil, serverState{FeedbackSet: c.set, Settings: settings}) {
			got += fmt.Sprint(s.Title, s.Details)
		}
		if !regexp.MustCompile(c.want).MatchString(got) {
			t.Errorf("the plan for %v (set by the operator: %v) is %q, want %q", settings, c.set, got, c.want)
		}
	}
}
