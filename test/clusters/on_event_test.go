package clusters

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/hook"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

// awaitEvent waits until a file with one event on each line has n events whose text contains the given one.
func awaitEvent(t *testing.T, file, text string, n int) (found []hook.Event) {
	t.Helper()
	await.Until(t, "the events are delivered", func(context.Context) error {
		data, _ := os.ReadFile(file) // the first event creates the file
		found = nil
		for line := range strings.Lines(string(data)) {
			var e hook.Event
			if err := json.Unmarshal([]byte(line), &e); err != nil {
				return err
			}
			if strings.Contains(e.Text, text) {
				found = append(found, e)
			}
		}
		if len(found) < n {
			return fmt.Errorf("want %d times %q in %s:\n%s", n, text, file, data)
		}
		return nil
	})
	return found
}

// TestHooksOfStandaloneProxy promotes a standby of an entry of clusters by hand. A hook that hangs must receive
// the event again after pgproxy has been restarted.
func TestHooksOfStandaloneProxy(t *testing.T) {
	t.Parallel()
	shop := startCluster(t, pgtest.Options{Standbys: 1})
	f := newLocalFront(t)
	posted := make(chan string, 100)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if posted <- string(body); !strings.Contains(string(body), `"kind":"test"`) {
			w.WriteHeader(http.StatusBadGateway)
		}
	}))
	defer server.Close()
	sections := fmt.Sprintf("clusters: [{name: shop, %s}]\nroutes: [%s]\n", backends(shop), route("shop"))
	f.start(exec.CommandContext, sections)
	f.await(0, "primary h1", "status")
	sections += fmt.Sprintf(`on_event:
  - {events: [failover], command: [sh, -c, '! grep failover >>"$0" || sleep 100', %q], timeout: 2m}
  - {events: [failover], url: "%s/s3cret", retries: 0}
`, f.path("events"), server.URL)
	output := f.reload(sections, 0)
	await.Until(t, "the hooks are in effect", func(context.Context) error {
		return compare("log", f.Log(), 0, 0, "hooks are in effect.* cluster=shop")
	})

	must(t, shop.Primary().Kill(t.Context()))
	must(t, shop.Server("h2").Promote(t.Context()))
	e := awaitEvent(t, f.path("events"), "shop: failover from h1 to h2", 1)[0]
	if e.Cluster != "shop" || e.From != "h1" || e.To != "h2" || e.Timeline != 2 {
		t.Errorf("got %+v", e)
	}
	await.Until(t, "the delivery is given up", func(context.Context) error { return compare("log", f.Log(), 0, 0, "gave up delivering.*status 502") })
	if body := <-posted; !strings.Contains(body, e.ID) {
		t.Errorf("the webhook got %s, want the ID %s", body, e.ID)
	}
	output += f.get(http.StatusOK, `event_deliveries_total\{cluster="shop",hook="on_event\[1\]",outcome="given_up"\} 1`, "/metrics")
	const failing = `shop: .*events are not delivered: on_event\[1\]: the server responded with status 502`
	f.await(1, failing, "status")
	output += f.expect(1, failing, "status")
	output += f.expect(0, `delivered a test event to on_event\[0\], on_event\[1\]`, "events", "test")
	await.Until(t, "status reports no failing hook", func(context.Context) error {
		if out, _ := f.command("status"); strings.Contains(out, "not delivered") {
			return fmt.Errorf("status prints %q after a test event, want no failing hook", out)
		}
		return nil
	})
	if output += f.Log(); strings.Contains(output, "s3cret") {
		t.Errorf("the URL appears in:\n%s", output)
	}

	f.Terminate(t)
	must(t, f.Wait(t.Context()))
	f.start(exec.CommandContext, sections)
	if again := awaitEvent(t, f.path("events"), "failover", 2)[1]; again != e {
		t.Errorf("got %+v after the restart, want %+v", again, e)
	}
}

// TestHooksSurviveTheLeader kills the leader together with the primary, while a hook hangs on that leader.
func TestHooksSurviveTheLeader(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	ctx := t.Context()
	dir, err := os.MkdirTemp("", "hooks") // the members run as another user, who cannot enter t.TempDir
	must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	must(t, os.Chmod(dir, 0o777))
	quick, stuck := filepath.Join(dir, "quick"), filepath.Join(dir, "stuck")
	in, err := installation.Start(ctx, installation.Programs{Proxy: binary, PCP: binary}, rig.Options{
		Data: "/dev/shm", Watchdog: "heartbeat: 500ms\nlease: 3s\n",
		Sections: fmt.Sprintf(`on_event:
  - {command: [sh, -c, 'cat >>"$0"; test -e "$0.free" || exec sleep 300', %q], timeout: 5m, events: [switchover, failover]}
  - {command: [sh, -c, 'cat >>"$0"', %q]}
`, stuck, quick),
	})
	must(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(in.Report(context.Background(), 60))
		}
		must(t, in.Close())
	})
	promote := func(h *rig.Host) {
		t.Helper()
		if out, err := h.PCP(ctx, "promote", h.Name); err != nil {
			t.Fatalf("promote: %v\n%s", err, out)
		}
		must(t, in.AwaitReady(ctx))
	}
	for _, h := range in.Hosts {
		await.Until(t, "the member's hooks are in effect", func(context.Context) error {
			log, _ := os.ReadFile(h.MemberLog)
			return compare("log", string(log), 0, 0, "hooks are in effect")
		})
	}
	leader := in.Leader(ctx)
	if leader == in.Hosts[0] {
		promote(in.Hosts[1])
	}
	promote(leader)
	first := awaitEvent(t, stuck, "switchover", 1)[0]

	must(t, leader.KillMember())
	must(t, leader.KillServer())
	failover := awaitEvent(t, quick, "failover from "+leader.Name, 1)[0]
	if again := awaitEvent(t, stuck, first.Text, 2)[1]; again != first {
		t.Errorf("the new leader sent %+v, want %+v", again, first)
	}
	awaitEvent(t, quick, leader.Name+" has the problem member_lost", 1)

	// A restart ends the command that hangs now, and the hook then catches up.
	must(t, os.WriteFile(stuck+".free", nil, 0o644))
	must(t, leader.StartMember())
	awaitEvent(t, quick, leader.Name+" no longer has the problem member_lost", 1)
	must(t, in.Leader(ctx).StopMember(ctx))
	if late := awaitEvent(t, stuck, "failover from "+leader.Name, 1); !slices.Contains(late, failover) {
		t.Errorf("got %+v, want %+v", late, failover)
	}
	all, _ := os.ReadFile(quick)
	t.Logf("events:\n%s", all)
}
