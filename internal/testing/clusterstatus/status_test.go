package clusterstatus

import (
	"errors"
	"strings"
	"testing"
)

const healthy = `{
"nodes": [{"name": "h1", "status": "up", "role": "primary"}, {"name": "h2", "status": "up", "role": "standby", "replication_state": "streaming"}],
"watchdog": {"members": [{"name": "h1", "state": "leader"}, {"name": "h2", "state": "follower"}], "operation": null},
"tasks": {}, "trouble": [], "notes": [{"kind": "host_needed", "member": "h1"}], "cut_off": null}`

func TestHealthy(t *testing.T) {
	failed := errors.New("exit status 1")
	for _, c := range []struct {
		old, edited string
		exit        error
		want        string // part of the error, or "" for none
	}{
		{"", "", nil, ""},
		{`"trouble": []`, `"trouble": [{"kind": "often_silent"}]`, failed, ""},
		{`"trouble": []`, `"trouble": [{"kind": "unprotected"}]`, failed, "unprotected"},
		{`"trouble": []`, `"trouble": [{"kind": "often_silent"}]`, nil, "exit status"},
		{"", "", failed, "exit status"},
		{"{", "cannot connect", failed, "want its JSON"},
		{`"cut_off": null`, `"cut_off": {}`, failed, "no majority"},
		{"follower", "joining", nil, "h2 is joining"},
		{`"up"`, `"down"`, nil, "want up"},
		{"streaming", "catchup", nil, "want streaming"},
		{"standby", "primary", nil, "want one"},
		{`"primary"`, `"standby", "replication_state": "streaming"`, nil, "want one"},
		{`"operation": null`, `"operation": {"kind": "failover"}`, nil, "failover"},
		{`"tasks": {}`, `"tasks": {"h2": "rewind"}`, nil, "rewind"},
	} {
		s, err := Parse(strings.Replace(healthy, c.old, c.edited, 1), c.exit)
		if err == nil {
			err = s.Healthy("often_silent")
		}
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("with %s and the exit %v: got %v, want %q", c.edited, c.exit, err, c.want)
		}
	}
}

func TestShows(t *testing.T) {
	s, err := Parse(healthy, nil)
	if err != nil {
		t.Fatal(err)
	}
	for asked, want := range map[[2]string]bool{
		{"host_needed", ""}: true, {"host_needed", "h1"}: true, {"host_needed", "h2"}: false, {"paused", ""}: false,
	} {
		if err := s.Shows(asked[0], asked[1]); (err == nil) != want {
			t.Errorf("Shows(%q) = %v, want success: %v", asked, err, want)
		}
	}
}
