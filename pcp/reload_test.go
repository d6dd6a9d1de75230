package pcp

import (
	"context"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestReloadSaysWhatItWaitsFor checks that reload names the members whose files do not have a backend change
// yet.
func TestReloadSaysWhatItWaitsFor(t *testing.T) {
	f := newFixture(t)
	f.deps.Reload = func(context.Context) (Reloaded, error) {
		return Reloaded{Differs: "weight of h2 is 5 in the file, not 1", Config: "new"}, nil
	}
	f.start()
	for _, tt := range []struct{ member, want string }{
		{"", "that waits for the files of h2 and h3 and w, which do not say so"},
		{"h2", "that waits for the files of h3 and w, which do not say so"},
		{"h3", "that waits for the files of w, which do not say so"},
		{"w", "that counts in a moment, when the files of all members say so"},
	} {
		if tt.member != "" {
			f.report(tt.member, func(r *cluster.Reported) { r.Config = "new" })
		}
		want := "h1 reloaded its configuration; weight of h2 is 5 in the file, not 1: " + tt.want
		if got, err := f.client().Reload(t.Context()); err != nil || got != want {
			t.Errorf("%q, %v; want %q", got, err, want)
		}
	}
}
