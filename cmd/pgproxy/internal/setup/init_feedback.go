package setup

import (
	"context"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
)

// feedbackSteps returns the step that turns on hot_standby_feedback, or explains why it stays as it is. It returns no step
// if the operator has chosen a value. A primary ignores the setting, but its standbys copy it.
func feedbackSteps(s *host.Server, found serverState) []dialog.Step {
	leave := func(why string) []dialog.Step {
		return []dialog.Step{{Title: "Leave hot_standby_feedback unchanged", Details: []string{why}, Do: func(context.Context) error { return nil }}}
	}
	switch delayed := found.Settings["recovery_min_apply_delay"] != "0"; {
	case delayed && found.Settings["hot_standby_feedback"] == "on":
		return leave("WARNING: it is on, so a standby with this recovery_min_apply_delay holds back VACUUM on the primary for that long")
	case found.FeedbackSet:
		return nil
	case delayed:
		return leave("a standby with this recovery_min_apply_delay would hold back VACUUM on the primary for that long")
	case found.Settings["allow_alter_system"] == "off":
		return leave("WARNING: allow_alter_system is off; turn on hot_standby_feedback yourself, or long reads on standbys can fail")
	}
	return []dialog.Step{{
		Title: "Turn on hot_standby_feedback with ALTER SYSTEM, so that VACUUM does not cancel long reads on standbys",
		Details: []string{
			"such a read then keeps VACUUM from removing dead rows, as it would on the primary, which can bloat tables",
			"turn it off on a standby that later gets a recovery_min_apply_delay",
		},
		Do: func(ctx context.Context) error {
			_, err := s.SQL(ctx, "postgres", "ALTER SYSTEM SET hot_standby_feedback = on;\nSELECT pg_reload_conf();")
			return err
		},
	}}
}
