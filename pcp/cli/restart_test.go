package cli

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/pgproxy/pgproxy/pcp"
)

// TestRestartWithChangingPlan checks that restart tries a changed plan once, and shows it first.
func TestRestartWithChangingPlan(t *testing.T) {
	for changes, wantStatus := range []int{0, 0, 1} {
		var plans atomic.Int64
		socket := fakeAPI{
			"POST /v1/restart/plan": func(w http.ResponseWriter, r *http.Request) {
				respondWith(fmt.Sprintf(`{"item":{"plan":{"steps":[],"notes":["plan %d"]}}}`, plans.Add(1)), `{"done":"nothing was changed"}`)(w, r)
			},
			"POST /v1/restart": func(w http.ResponseWriter, r *http.Request) {
				if plans.Load() <= int64(changes) {
					respondError(pcp.ErrPlanChanged.Error())(w, r)
					return
				}
				respondWith(`{"done":"restarted"}`)(w, r)
			},
		}.serve(t)
		status, out, errOut := operate(t.Context(), "--socket", socket, "restart", "--yes")
		if want := fmt.Sprint("plan ", min(changes, 1)+1); status != wantStatus || !strings.Contains(out+errOut, want) {
			t.Errorf("after %d changes: status %d and output %q, want status %d and %q", changes, status, out+errOut, wantStatus, want)
		}
	}
}
