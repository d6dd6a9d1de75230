package page

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/testing/browser"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestOutageOnPhone checks the banner in a browser, first for a silent primary, and then for a failover that waits for an operator.
func TestOutageOnPhone(t *testing.T) {
	pgtest.Long(t)
	f := newFixture(t)
	f.apply(cluster.Command{Kind: cluster.KindConfigure, Backends: []cluster.Spec{
		{Name: "h1", Address: "10.77.0.11:5432", Agent: "h1"}, {Name: "h2", Address: "10.77.0.12:5432", Agent: "h2"},
	}})
	f.apply(cluster.Command{Kind: cluster.KindTrouble, Backend: "h2", Problem: cluster.ProblemNotStreaming, Reason: "h1"})
	b, err := browser.Start(t.Context(), exec.CommandContext)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err, b.Logged())
		}
	}
	must(b.Show(t.Context(), 390, 664, false))
	must(b.Open(t.Context(), f.server.URL))
	must(b.Until(t.Context(), `document.querySelector('#sentence').textContent.includes('does not stream')`))
	var said string
	must(b.Eval(t.Context(), `streamed.silent = true, draw(), document.querySelector('#sentence').textContent`, &said))
	if !strings.Contains(said, "Writes through this member wait") {
		t.Errorf("while the primary is silent, the banner is %q, want it to say that writes wait", said)
	}

	why := &cause.Cause{Code: cause.BeyondMaxLoss, Primary: "h1", Standby: "h2", Duration: time.Minute}
	f.apply(cluster.Command{Kind: cluster.KindSetStatus, Backend: "h1", Status: cluster.StatusDown})
	f.apply(cluster.Command{Kind: cluster.KindOutage, Cause: &cause.Cause{Code: cause.PrimaryDown, Primary: "h1"}})
	f.apply(cluster.Command{Kind: cluster.KindTrouble, Backend: "h1", Problem: cluster.ProblemNotReplaced, Cause: &cause.Cause{Code: cause.NotReplaced, Inner: why}})
	must(b.Until(t.Context(), `document.querySelector('#do .m')?.textContent === 'pgproxy promote h2 --accept-loss'`))
	must(b.Eval(t.Context(), `document.querySelector('#sentence strong').nextSibling.textContent`, &said))
	var visible bool
	must(b.Eval(t.Context(), `(box => box.right <= innerWidth && box.bottom <= innerHeight)(document.querySelector('#do .cmd').getBoundingClientRect())`, &visible))
	if !strings.HasPrefix(said, "Bring h1 back, or give up") || !visible {
		t.Errorf("the headline is followed by %q, and the command is on the screen: %t; want the choice and true", said, visible)
	}
}
