package pcp

import (
	"context"
	"errors"
	"testing"
)

func TestTestHooks(t *testing.T) {
	f := newFixture(t)
	next := make(chan []HookResult, 1)
	f.deps.TestHooks = func(context.Context, string) []HookResult { return <-next }
	f.start()
	for _, tt := range []struct {
		results []HookResult
		want    string
	}{
		{nil, "error: the configuration of h1 has no entry in on_event"},
		{[]HookResult{{Hook: "a"}, {Hook: "b"}}, "h1 delivered a test event to a, b"},
		{[]HookResult{{Hook: "a"}, {"b", errors.New("exit status 1")}}, "error: b has failed on h1: exit status 1; h1 delivered a test event to a"},
	} {
		next <- tt.results
		got, err := f.client().TestHooks(t.Context())
		if err != nil {
			got = "error: " + err.Error()
		}
		if got != tt.want {
			t.Errorf("TestHooks with %v = %q, want %q", tt.results, got, tt.want)
		}
	}
}
