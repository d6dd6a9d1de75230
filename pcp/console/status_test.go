package console

import (
	"slices"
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
