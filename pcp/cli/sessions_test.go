package cli

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/pcp"
)

func TestSessionFilters(t *testing.T) {
	socket := fakeAPI{"GET /v1/sessions?all=1": respondWith(`[
		{"id":1,"user":"a","database":"shop","state":"active"}, {"id":2,"user":"b","database":"shop","state":"idle in transaction"},
		{"id":3,"user":"a","database":"wiki","state":"idle"}, {"id":4,"user":"a","database":"shop2","state":"held"}]`)}.serve(t)
	for flags, want := range map[string]string{
		"--database=shop": "[1 2]", "--user=a": "[1 3 4]", "--state=idle": "[3]", "--state=active,held": "[1 4]", "--user=a|--database=shop": "[1]",
		"--state=idle in transaction": "[2]", "--state=idle-in-transaction": "[2]", "--user=nobody": "[]",
	} {
		status, out, stderr := operate(t.Context(), append(strings.Split(flags, "|"), "sessions", "-o", "json", "--socket", socket)...)
		var all []pcp.Session
		err := json.Unmarshal([]byte(out), &all)
		var ids []uint64
		for _, s := range all {
			ids = append(ids, s.ID)
		}
		if status != 0 || err != nil || all == nil || fmt.Sprint(ids) != want {
			t.Errorf("sessions %s = %d, %s%s, want the IDs %s", flags, status, out, stderr, want)
		}
	}
	if status, _, stderr := operate(t.Context(), "sessions", "--state=busy", "--socket", socket); status != 2 || !strings.Contains(stderr, "must be active") {
		t.Errorf("sessions --state=busy = %d, %q, want a usage error", status, stderr)
	}
}

func TestBlockersText(t *testing.T) {
	session := pcp.Blocker{
		Session: "h2/44", Backend: "h1", PID: 22429, User: "app", Application: "report", Client: "10.77.0.50:41200",
		State: "idle in transaction", Seconds: 300, Statement: "TABLE orders",
	}
	direct := pcp.Blocker{Backend: "h1", PID: 4711, User: "postgres", Application: "psql\x1b"}
	all := []pcp.Session{
		{RootBlockers: []pcp.Blocker{direct, session, {Backend: "h1"}}},
		{RootBlockers: []pcp.Blocker{session}},
		{RootBlockers: []pcp.Blocker{{Backend: "h2", PID: 90}}},
	}
	golden(t, "blockers.txt", blockersText(all, "shop", testView))
}
