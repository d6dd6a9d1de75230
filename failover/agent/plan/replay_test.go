package plan

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestCommitsNeed(t *testing.T) {
	own := cluster.Sync{Method: cluster.SyncFirst, Num: 1}
	on, strict := &cluster.Guarantee{Rule: cluster.SyncRule{Standbys: 1}}, &cluster.Guarantee{Rule: cluster.SyncRule{Standbys: 1, Strict: true}}
	for _, tt := range []struct {
		name  string
		state cluster.State
		other cluster.Status
		want  bool
	}{
		{"asynchronous", cluster.State{}, cluster.StatusDown, false},
		{"own list", cluster.State{Sync: own}, cluster.StatusDown, true},
		{"own list with another standby", cluster.State{Sync: own}, cluster.StatusUp, false},
		{"on", cluster.State{Sync: own, Guarantee: on}, cluster.StatusDown, false},
		{"strict", cluster.State{Sync: own, Guarantee: strict}, cluster.StatusDown, true},
		{"strict with another standby", cluster.State{Sync: own, Guarantee: strict}, cluster.StatusUp, false},
	} {
		tt.state.Backends = []cluster.Backend{
			{Name: "h1", Status: cluster.StatusUp, Role: cluster.RolePrimary},
			{Name: "h2", Status: cluster.StatusUp, Role: cluster.RoleStandby},
			{Name: "h3", Status: tt.other, Role: cluster.RoleStandby},
		}
		if got := CommitsNeed(&tt.state, "h2"); got != tt.want {
			t.Errorf("%s: CommitsNeed = %t, want %t", tt.name, got, tt.want)
		}
	}
}
