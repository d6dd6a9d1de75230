package failover

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/browser"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

// pageTimeout limits each wait for the status page to show something on a busy machine.
const pageTimeout = time.Minute

// newToken writes an operator token to a file that the members can read, and returns the token and the path.
func newToken(t *testing.T) (token, file string) {
	t.Helper()
	token = strings.Repeat("0123456789abcdef", 4)
	bin, err := pgserver.FindBinaries()
	if err != nil {
		t.Fatal(err)
	}
	f, err := os.CreateTemp("", "pgproxy-token-")
	if err != nil {
		t.Fatal(err)
	}
	f.Close()
	t.Cleanup(func() { _ = os.Remove(f.Name()) })
	if err := bin.WriteFile(f.Name(), token+"\n"); err != nil {
		t.Fatal(err)
	}
	return token, f.Name()
}

// testPage opens a member's status page in a real browser. It checks the page during a failover, after a
// restart of that member, and while the member is cut off from the others.
func testPage(ctx context.Context, t *testing.T, in *installation.Installation, token string) {
	for _, h := range in.Servers() {
		if len(h.MemberProcesses()) > 0 {
			continue
		}
		if err := h.StartMember(); err != nil { // the previous subtest stopped this member
			t.Fatal(err)
		}
	}
	if err := late.Within(ctx, startTimeout, in.AwaitReady); err != nil {
		late.Fatal(t, err)
	}
	var primary, viewer *rig.Host // the browser shows the status page of viewer
	nodes, err := in.Nodes(ctx)
	if err != nil {
		t.Fatal(err)
	}
	for i, h := range in.Servers() {
		if nodes[i].Role == "primary" {
			primary = h
		} else {
			viewer = h
		}
	}

	const name = `<img src=x onerror="document.title='hurt'">`
	config := in.ClientConfig(in.VIP, rig.ProxyPort, time.Minute)
	config.RuntimeParams["application_name"] = name
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.WithoutCancel(ctx))

	b, err := browser.Start(ctx, viewer.Net.Command)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := b.Close(); err != nil {
			t.Error(err)
		}
	}()
	do := func(script string) {
		t.Helper()
		if err := b.Eval(ctx, script, nil); err != nil {
			t.Fatal(err)
		}
	}
	began := time.Now()
	shows := func(what, expression string) {
		t.Helper()
		defer func() { t.Logf("after %.1f s: %s", time.Since(began).Seconds(), what) }()
		if err := late.Within(ctx, pageTimeout, func(ctx context.Context) error { return b.Until(ctx, expression) }); err != nil {
			late.Fatal(t, fmt.Errorf("%s: %w", what, err))
		}
	}
	if err := b.Open(ctx, "https://"+viewer.IP+":9719/"); err != nil {
		t.Fatal(err)
	}
	const up = `[...document.querySelectorAll('.n.v .sr')].map(e => e.textContent).join() === 'up,up,up' && !old`
	shows("servers that are up", up)

	shows("a place for the token", `!document.querySelector('#enter').hidden`)
	do(fmt.Sprintf(`document.querySelector('#token').value = %q; document.querySelector('#enter button').click()`, token))
	quoted, err := json.Marshal(name)
	if err != nil {
		t.Fatal(err)
	}
	shows("users' text as text", fmt.Sprintf(`[...document.querySelectorAll('#clients small')].some(e => e.textContent === %s) && !document.querySelector('img')`, quoted))

	do(`window.said = []; new MutationObserver(() => said.push(document.querySelector('#sentence').textContent)).observe(document.querySelector('#sentence'), {childList: true})`)
	if err := primary.KillServer(); err != nil {
		t.Fatal(err)
	}
	shows("a failover", fmt.Sprintf(`said.some(s => s.startsWith('The primary %s is lost'))`, primary.Name))
	shows("the new primary", fmt.Sprintf(`(e => e && !e.textContent.startsWith(%q))(document.querySelector('.n.main'))`, primary.Name))
	shows("the server that comes back", up)
	shows("the full texts to an operator", "state.events === clients.details.events")

	if err := viewer.KillMember(); err != nil {
		t.Fatal(err)
	}
	<-viewer.MemberEnded()
	do(`window.before = heard = Date.now()`)
	if err := viewer.StartMember(); err != nil {
		t.Fatal(err)
	}
	shows("what is new after a restart of the member", "heard > before && "+up)

	if err := viewer.Net.Cut(); err != nil {
		t.Fatal(err)
	}
	shows("a member that is cut off", fmt.Sprintf(`document.querySelector('#sentence').textContent.startsWith('%s is cut off: it has no majority')`, viewer.Name))
	if err := viewer.Net.Heal(); err != nil {
		t.Fatal(err)
	}
	shows("the majority again", `!document.querySelector('#sentence').textContent.includes('cut off')`)
	if logged := strings.Join(b.Logged(), "\n"); strings.Contains(logged, "Content Security Policy") || strings.Contains(logged, "exception") {
		t.Errorf("the page has made errors:\n%s", logged)
	}
}
