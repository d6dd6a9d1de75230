package pcp

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestBugReportHidesSharedSettings(t *testing.T) {
	shared := &cluster.Shared{Values: map[string]string{
		cluster.PostgresPrefix + "work_mem": "8MB", cluster.PostgresPrefix + "archive_command": "cp s3cret", cluster.ClientRules: "s3cret",
	}}
	d := Deps{Shared: &SharedDeps{Current: func() *cluster.Shared { return shared }}}
	if got, want := d.harmlessSettings(), "postgresql.archive_command: (hidden)\npostgresql.work_mem: 8MB\n"; got != want {
		t.Errorf("harmlessSettings() = %q, want %q", got, want)
	}
}

// TestPublicClient plants a secret in each text that the queries of a bug report can have, including the stored events.
func TestPublicClient(t *testing.T) {
	const text = `FATAL: command "unwrap s3cret" failed`
	f := newFixture(t)
	f.apply(cluster.Command{Kind: cluster.KindTrouble, Problem: cluster.ProblemWritesFail, Backend: "h1", Reason: text})
	f.apply(cluster.Command{Kind: cluster.KindSetStatus, Backend: "h4", Status: cluster.StatusDown, Reason: text})
	f.apply(cluster.Command{Kind: cluster.KindOutage, Reason: text})
	f.apply(cluster.Command{Kind: cluster.KindOutage, Off: true})
	f.local("h2", cluster.Local{Server: cluster.ServerStandby, Timeline: 3, Trouble: text, Detail: text})
	f.deps.Describe = func(context.Context) cluster.HostConfiguration { return cluster.HostConfiguration{ServerError: text} }
	f.deps.LogicalSlots = func(context.Context) ([]cluster.SlotState, error) { return nil, errors.New(text) }
	f.start()
	full, public := f.client(), f.clientOf(Target{Socket: f.cfg.UnixSocket, Public: true})
	get := func(c *Client, name string) string {
		var response json.RawMessage
		err := c.get(t.Context(), name, &response)
		return fmt.Sprint(string(response), err)
	}
	for _, verb := range publicVerbs {
		name := strings.TrimPrefix(verb, "GET ")
		hasText := name != "clusters" && name != "pools"
		if got := get(full, name); strings.Contains(got, "s3cret") != hasText {
			t.Errorf("%s = %s, want the secret = %t", verb, got, hasText)
		}
		if got := get(public, name); strings.Contains(got, "s3cret") || name != "slots" && !strings.HasSuffix(got, "<nil>") {
			t.Errorf("the public form of %s = %s, want a response without the secret", verb, got)
		}
	}
	if _, err := public.Sessions(t.Context()); !strings.Contains(fmt.Sprint(err), "does not support") {
		t.Errorf("Sessions = %v, want a refusal", err)
	}
}
