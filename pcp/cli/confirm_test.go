package cli

import (
	"errors"
	"net/http"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/pcp"
)

// TestConfirm checks that a user on a terminal is prompted and a script is not.
func TestConfirm(t *testing.T) {
	for _, tt := range []struct {
		name   string
		asker  confirmer
		answer string
		asked  bool
		err    error
	}{
		{"a script", confirmer{}, "", false, nil},
		{"with --yes", confirmer{interactive: true, yes: true}, "", false, nil},
		{"yes", confirmer{interactive: true}, "y\n", true, nil},
		{"enter", confirmer{interactive: true}, "\n", true, errNotConfirmed},
		{"end of input", confirmer{interactive: true}, "", true, errNotConfirmed},
	} {
		var out strings.Builder
		tt.asker.in, tt.asker.out = strings.NewReader(tt.answer), &out
		err := tt.asker.confirm(func() string { return "Sure?" })
		if !errors.Is(err, tt.err) || (out.String() == "Sure? [y/N] ") != tt.asked {
			t.Errorf("%s: %v, %q", tt.name, err, out.String())
		}
	}
}

// TestQuestions checks that the prompts describe what would be lost.
func TestQuestions(t *testing.T) {
	socket := fakeAPI{
		"GET /v1/nodes": respondWith(`[{"name":"h1","status":"up","role":"primary"},{"name":"h2","status":"up","role":"standby","lag_bytes":0},
			{"name":"h3","status":"down","role":"standby"}]`),
		"GET /v1/health": respondWith(`[{"name":"h3","agent":{"rebuild_command":true}}]`),
		"GET /v1/sessions?all=1": func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Pgproxy-Absent", "{}")
			respondWith(`[{"member":"h3","id":46,"user":"app","database":"app","application_name":"nightly","state":"active","backend":"h1",
				"state_seconds":2,"transaction_seconds":12,"statement":"INSERT INTO demo"}]`)(w, r)
		},
	}.serve(t)
	client, err := pcp.NewClient(pcp.Target{Socket: socket})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	const h3 = "h3 is down. Its data directory is deleted when the new copy streams. These standbys remain: h2. "
	for want, got := range map[string]string{
		"h2 is a healthy standby, 0 B behind. Its data directory is deleted first. It is the last standby, so only the primary has the data until " +
			"the rebuild is complete. Replace its data with a new base backup from h1?": recoverPrompt(t.Context(), client, "h2", pcp.RebuildOptions{InPlace: true}),
		h3 + "Replace its data with a new base backup from h1?": recoverPrompt(t.Context(), client, "h3", pcp.RebuildOptions{FromPrimary: true}),
		h3 + "A restored backup cannot be promoted until it has replayed the archive, which can take hours. " +
			"Replace its data with agent.rebuild_command?": recoverPrompt(t.Context(), client, "h3", pcp.RebuildOptions{}),
		"If pgproxy manages the servers, it will rebuild h1 and h3 and delete the old data there, so that no standby is left until a rebuild is " +
			"complete. Use the data of h2 for the whole cluster?": adoptPrompt(t.Context(), client, "h2"),
		"Make h2 the primary instead of h1?": promotePrompt(t.Context(), client, "h2", true),
		"These transactions will be aborted unless they finish in time (use --wait 5m to wait for them):\n" +
			"  h3/46 app@app nightly 12.0s INSERT INTO demo\nMake h2 the primary instead of h1?": promotePrompt(t.Context(), client, "h2", false),
	} {
		if got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
	if got := recoverPrompt(t.Context(), client, "h9", pcp.RebuildOptions{}) + recoverPrompt(t.Context(), client, "h1", pcp.RebuildOptions{}) + promotePrompt(t.Context(), client, "h1", false); got != "" {
		t.Errorf("%q is asked about an order that is refused", got)
	}
}
