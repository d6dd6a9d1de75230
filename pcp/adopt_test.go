package pcp

import (
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestAdoptByProbes adopts h2 in a cluster that pgproxy does not manage. The recorded primary is h1, with
// system identifier 7 and timeline 3.
func TestAdoptByProbes(t *testing.T) {
	primary := func(system uint64, timeline uint32) cluster.ProbeResult {
		return cluster.ProbeResult{Ready: true, Role: cluster.RolePrimary, SystemID: system, Timeline: timeline}
	}
	for name, tt := range map[string]struct {
		h1, h2  cluster.ProbeResult
		refusal string
	}{
		"newer timeline":      {primary(7, 3), primary(7, 4), ""},
		"same timeline":       {cluster.ProbeResult{}, primary(7, 3), ""},
		"older timeline":      {cluster.ProbeResult{}, primary(7, 1), ""},
		"other system":        {primary(7, 3), primary(8, 1), ""},
		"newer primary runs":  {primary(7, 3), primary(7, 2), "stop or detach h1 first"},
		"standby":             {primary(7, 3), cluster.ProbeResult{Ready: true, Role: cluster.RoleStandby}, "it is a standby"},
		"no successful probe": {primary(7, 3), cluster.ProbeResult{}, "does not respond"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.deps.Managed = false
			f.apply(cluster.Command{Kind: cluster.KindMarkRebuild, Backend: "h2"})
			tt.h1.Backend, tt.h1.Address, tt.h2.Backend, tt.h2.Address = "h1", "10.77.0.11:5432", "h2", "10.77.0.12:5432"
			f.report("h1", func(r *cluster.Reported) { r.Probes = []cluster.ProbeResult{tt.h1, tt.h2} })
			f.start()
			_, err := f.client().Adopt(t.Context(), "h2")
			s := f.log.State()
			if tt.refusal != "" {
				if err == nil || !strings.Contains(err.Error(), tt.refusal) || s.Primary != "h1" {
					t.Fatalf("primary %s and error %v, want h1 and %q", s.Primary, err, tt.refusal)
				}
				return
			}
			if err != nil || s.Primary != "h2" || s.SystemID != tt.h2.SystemID || s.Timeline != tt.h2.Timeline {
				t.Fatalf("primary %s of system %d on timeline %d, error %v", s.Primary, s.SystemID, s.Timeline, err)
			}
			for _, b := range s.Backends {
				if b.Rebuild {
					t.Errorf("%s is marked for a rebuild", b.Name)
				}
			}
		})
	}
}
