package console

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/pcp"
)

func TestTaskWithoutProgress(t *testing.T) {
	for progress, want := range map[float64]string{0: "follow", 0.25: "follow 25%"} {
		h := pcp.Health{Agent: &pcp.Agent{Task: "follow", Progress: &progress}}
		if got := taskOf(h, time.Now()); got != want {
			t.Errorf("status says %q, want %q", got, want)
		}
		if got := remarks(h); !slices.Contains(got, want) {
			t.Errorf("the remarks are %q, want %q", got, want)
		}
	}
}

// TestHeadlineOmitsErrors checks that the summary has the type and evidence of the last failover, but no
// driver errors.
func TestHeadlineOmitsErrors(t *testing.T) {
	const driver = "failed to connect to `user=pgproxy database=postgres`: read: connection reset by peer"
	for reason, want := range map[string]string{
		"no process: its agent sees that it does not run (" + driver + " (h2); EOF)": "no process: its agent sees that it does not run",
		"not seen by h2, h3: " + driver:                                              "not seen by h2, h3",
		"unreachable: it runs, and no member that can serve clients reaches it (h2)": "unreachable: it runs, and no member that can serve clients reaches it (h2)",
	} {
		s := clusterStatus{Primary: "h2", Change: &pcp.Change{From: "h1", To: "h2", Kind: "failover", Reason: reason}, Watchdog: pcp.Watchdog{Failover: true}}
		if got := headline(s, view{}); !strings.HasSuffix(got, " (failover: "+want+")") {
			t.Errorf("the first line is %q, want it to end with %q", got, want)
		}
	}
}
