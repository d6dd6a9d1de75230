package cli

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
)

const completeStatus = `{"problems":[],"watchdog":{"leader":"h1","quorum":true,"failover":true,"members":[{"name":"h1","state":"leader"},` +
	`{"name":"h2","state":"follower"},{"name":"old","state":"not a member"}]},"cut_off":null,` +
	`"nodes":[{"name":"h1","status":"up","role":"primary"},{"name":"h2","role":"standby","status":"up","replication_state":"streaming"}]}`

func TestStatusWait(t *testing.T) {
	for _, tt := range []struct {
		old, new, want string
		status         int
	}{
		{`"follower"`, `"joining"`, "member h2 is joining", exitFailure},
		{`"streaming"`, `"catchup"`, "h2 does not stream from the primary", exitFailure},
		{`"standby","status":"up"`, `"standby","status":"recovering"`, "h2 has the status recovering", exitFailure},
		{`"primary"`, `"standby"`, "there is no primary", exitFailure},
		{`"quorum"`, `"operation":{"kind":"switchover"},"quorum"`, "a switchover is in progress", exitFailure},
		{`"problems":[]`, `"problems":[{"kind":"disk_filling","text":"the disk fills"}]`, "the disk fills", exitFailure},
		{`"cut_off":null`, `"cut_off":{"member":"h1"}`, "h1", exitUnknown},
	} {
		incomplete := respondWith(strings.Replace(completeStatus, tt.old, tt.new, 1))
		socket := fakeAPI{"GET /v1/status": incomplete}.serve(t)
		status, stdout, stderr := operate(t.Context(), "status", "--wait", "10ms", "--socket", socket)
		if want := "not ready after 10ms: " + tt.want; status != tt.status || !strings.Contains(stderr, want) || stdout == "" {
			t.Errorf("with %s: status %d, %q, %q; want %d, the status and %q", tt.new, status, stdout, stderr, tt.status, want)
		}
	}
}

func TestStatusWaitOutlastsErrors(t *testing.T) {
	responses := []http.HandlerFunc{respondError("starting"), respondWith(strings.Replace(completeStatus, "streaming", "catchup", 1)), respondWith(completeStatus)}
	var asked atomic.Int32
	socket := fakeAPI{"GET /v1/status": func(w http.ResponseWriter, r *http.Request) { responses[min(asked.Add(1), 3)-1](w, r) }}.serve(t)
	status, stdout, stderr := operate(t.Context(), "status", "--wait", "3m", "--socket", socket)
	if status != exitOK || asked.Load() != 3 || strings.Count(stdout, "streaming") != 1 || strings.Contains(stdout, "catchup") {
		t.Errorf("status %d after %d queries, %q, %q; want 0 after 3, and only the last status", status, asked.Load(), stdout, stderr)
	}
}
