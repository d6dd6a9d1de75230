package diagnosis

import (
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/public"
)

// TestRedactionLeavesSentences hides the detail of every kind of finding and event. public.Hidden may follow a colon or a whole
// statement, but must not stand where the sentence needs the detail.
func TestRedactionLeavesSentences(t *testing.T) {
	const detail = "<alice>"
	check := func(full, shown string) {
		t.Helper()
		if before, _, has := strings.Cut(full, detail); has && !strings.HasSuffix(before, ": ") && strings.HasPrefix(shown, before+public.Hidden) {
			t.Errorf("%q is shown as %q, want a whole sentence", full, shown)
		}
	}
	for _, k := range Kinds {
		f := found(Finding{Kind: k.Name}, detail)
		check(f.Text, f.Public)
	}
	for kind := cluster.EventUnknown + 1; kind.String() != cluster.EventUnknown.String(); kind++ {
		e := cluster.Event{Kind: kind, Detail: detail}
		check(e.Text(), PublicState(&cluster.State{Events: []cluster.Event{e}}).Events[0].Text())
	}
	want := "the server is not ready to restart or become the primary " + public.Hidden
	if got := found(Finding{Kind: "not_ready"}, "restart or become the primary: "+detail).Public; got != want {
		t.Errorf("not_ready is shown as %q, want %q", got, want)
	}
}
