package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestOptionsForAutomation checks that each command sends --if-needed and --dry-run, and prints its effect.
func TestOptionsForAutomation(t *testing.T) {
	document := filepath.Join(t.TempDir(), "shared.yaml")
	if err := os.WriteFile(document, []byte("a: 1"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct{ args, route, body string }{
		{"config apply --merge --dry-run " + document, "config/shared", `{"set":{"":"a: 1"},"dry_run":true}`},
		{"attach h2 --if-needed", "attach", `{"node":"h2","if_needed":true}`},
		{"detach h2 --if-needed", "detach", `{"node":"h2","if_needed":true}`},
		{"promote h2 --if-needed --dry-run", "promote", `{"node":"h2","if_needed":true,"dry_run":true}`},
		{"promote h2 --accept-loss --dry-run", "promote", `{"node":"h2","accept_loss":true,"dry_run":true}`},
		{"recover h2 --dry-run", "recover", `{"node":"h2","dry_run":true}`},
		{"recover h2 --if-needed", "recover", `{"node":"h2","if_needed":true}`},
		{"vip move a h2 --if-needed", "vip/move", `{"address":"a","member":"h2","if_needed":true}`},
		{"config unset a --if-needed", "config/shared", `{"unset":["a"],"if_needed":true}`},
		{"config set a=1 --dry-run", "config/shared", `{"set":{"a":"1"},"dry_run":true}`},
	} {
		socket := fakeAPI{"POST /v1/" + tt.route: expectBody(tt.body, `ok","changed":false,"later":"`)}.serve(t)
		status, stdout, stderr := operate(t.Context(), append(strings.Fields(tt.args), "--socket", socket, "-o", "json")...)
		if want := `{"done":"ok","changed":false}` + "\n"; status != exitOK || stdout != want {
			t.Errorf("%s: status %d, %q, %q; want 0 and %q", tt.args, status, stdout, stderr, want)
		}
	}
}

func TestTakeoverDryRun(t *testing.T) {
	socket := fakeAPI{"POST /v1/takeover/plan": respondWith(`{"member":"h2","off":["h1"]}`)}.serve(t)
	status, stdout, stderr := operate(t.Context(), "takeover", "--dry-run", "--socket", socket)
	if status != exitOK || !strings.HasPrefix(stdout, "h2 continues the cluster without h1.\n") || !strings.HasSuffix(stdout, "primaries.\nnothing was changed\n") {
		t.Errorf("status %d, %q, %q; want 0 and the plan without its question", status, stdout, stderr)
	}
}
