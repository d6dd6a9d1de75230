package cli

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestMemberOfTheFirstRelease runs commands against recorded responses of the first release. Unsupported
// commands must report that and change nothing.
func TestMemberOfTheFirstRelease(t *testing.T) {
	recorded := func(name string) http.HandlerFunc {
		data, err := os.ReadFile(filepath.Join("..", "testdata", "release", name+".json"))
		if err != nil {
			t.Fatal(err)
		}
		return respondWith(string(data))
	}
	strict := func(known, done string) http.HandlerFunc { // the first release rejects unknown fields
		return func(w http.ResponseWriter, r *http.Request) {
			body := new(strings.Builder)
			if _, err := io.Copy(body, r.Body); err != nil || body.String() != known {
				field := regexp.MustCompile(`,"(\w+)"`).FindStringSubmatch(body.String())[1]
				http.Error(w, `{"error":"the request is malformed: json: unknown field \"`+field+`\""}`, http.StatusBadRequest)
				return
			}
			respondWith(`{"done":"`+done+`"}`)(w, r)
		}
	}
	server := fakeAPI{
		"GET /v1/config":   respondWith(`{"member":"h1","file":"pgproxy.yaml","keys":{}}`),
		"POST /v1/kill":    strict(`{"session":7}`, "session 7 is ended"),
		"POST /v1/promote": strict(`{"node":"h2"}`, "h2 is the primary on timeline 2"),
		"POST /v1/pause":   strict(`{}`, "paused; nothing runs on the primary through h1"),
	}
	for _, question := range []string{"nodes", "watchdog", "health", "pools", "sessions", "events"} {
		server["GET /v1/"+question] = recorded(question)
		server["GET /v1/"+question+"?all=1"] = server["GET /v1/"+question]
	}
	t.Setenv("PGPROXY_SOCKET", server.serve(t))
	for _, tt := range []struct {
		args   string
		status int
		says   string
	}{
		{"status", exitOK, "primary h3 since "},
		{"nodes", exitOK, "\nh3    10.77.1.13:5432  up      primary "},
		{"watchdog", exitOK, "leader h1, term 5, quorum, failover on\n"},
		{"health", exitOK, "\nh1    up "},
		{"pools", exitOK, "this member runs an earlier release and cannot query the other members\n"},
		{"sessions", exitOK, "  nightly "},
		{"events -n 1", exitOK, "h1: up: it answers\n"},
		{"failover", exitOK, "failover is on\n"},
		{"history", exitFailure, "this member runs an earlier release that keeps no history; use pgproxy events instead\n"},
		{"routing", exitFailure, "this member runs an earlier release that does not count reads"},
		{"kill 7", exitOK, "session 7 is ended\n"},
		{"kill h1/7", exitOK, "session 7 is ended\n"},
		{"kill h2/7", exitFailure, "h1 runs an earlier release that can terminate only its own sessions; run the command on h2\n"},
		{"promote h2", exitOK, "h2 is the primary on timeline 2\n"},
		{"promote h2 --wait 5s", exitFailure, "this member runs an earlier release that does not support --wait; nothing was changed\n"},
		{"promote h2 --dry-run", exitFailure, "this member runs an earlier release that does not support --dry-run; nothing was changed\n"},
		{"pause", exitOK, "paused; nothing runs on the primary through h1\n"},
	} {
		status, stdout, stderr := operate(t.Context(), strings.Fields(tt.args)...)
		if status != tt.status || !strings.Contains(stdout+stderr, tt.says) {
			t.Errorf("%s: status %d, %q, %q; want %d and %q", tt.args, status, stdout, stderr, tt.status, tt.says)
		}
	}
}
