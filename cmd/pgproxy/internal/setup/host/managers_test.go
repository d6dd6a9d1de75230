package host

import (
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
)

func TestRefuseManagers(t *testing.T) {
	unit := func(id, active, file string) string {
		return "Id=" + id + "\nActiveState=" + active + "\nUnitFileState=" + file
	}
	unused := unit("pacemaker.service", "inactive", "disabled")
	for units, want := range map[string]string{
		"":     "",
		unused: "",
		unit("pacemaker.service", "failed", "masked"):                            "",
		unit("pacemaker.service", "active", "disabled"):                          "pacemaker.service is active, and Pacemaker would work against pgproxy; to replace it, follow migrate-pacemaker.md",
		unit("pgpool2.service", "active", "enabled"):                             "migrate-pgpool.md",
		unit("pgpool2_exporter.service", "active", "enabled"):                    "",
		unit("repmgr-17.service", "activating", "disabled"):                      "Other cluster managers",
		unit("pgautofailover.service", "failed", "enabled-runtime"):              "pgautofailover.service is enabled",
		unused + "\n\n" + unit("patroni@15-main.service", "inactive", "enabled"): "migrate-patroni.md",
	} {
		setuptest.WantError(t, units, refuseManagers(units), want)
	}
}
