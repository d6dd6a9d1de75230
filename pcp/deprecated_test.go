package pcp

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestDeprecatedNames(t *testing.T) {
	for kind, want := range map[cluster.ProblemKind]bool{cluster.ProblemNotStreaming: true, cluster.ProblemLoginRefused: true, cluster.ProblemSlow: false} {
		problem := cluster.Problem{Kind: kind, Detail: "h1"}
		if got := IsLasting(problem.Text()); got != want {
			t.Errorf("IsLasting(%q) = %v", problem.Text(), got)
		}
	}
	down := newEvent(cluster.Event{Kind: cluster.EventNodeDown, Reason: "connection refused"})
	if got := ReasonOf(down.Text); got != "connection refused" {
		t.Errorf("ReasonOf(%q) = %q", down.Text, got)
	}
	if down.IsOfFile() || !newEvent(cluster.Event{Kind: cluster.EventFileMended}).IsOfFile() {
		t.Error("IsOfFile confuses the kinds of events")
	}
	w := httptest.NewRecorder()
	StatusPage(newFixture(t).deps).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
	if !strings.Contains(w.Body.String(), "<td>h1<td>up<td>primary") {
		t.Errorf("the page is %s", w.Body)
	}
}
