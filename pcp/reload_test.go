package pcp

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestReloadSaysWhatItWaitsFor checks that reload names the members whose files do not have a backend change
// yet.
func TestReloadSaysWhatItWaitsFor(t *testing.T) {
	f := newFixture(t)
	f.deps.Reload = func(context.Context) (Reloaded, error) {
		return Reloaded{Differs: "weight of h2 is 5 in the file, not 1", Config: "new"}, nil
	}
	f.start()
	for _, tt := range []struct{ member, want string }{
		{"", "this takes effect after the same change is made on h2 and h3 and w"},
		{"h2", "this takes effect after the same change is made on h3 and w"},
		{"h3", "this takes effect after the same change is made on w"},
		{"w", "this takes effect as soon as the files of all members agree"},
	} {
		if tt.member != "" {
			f.report(tt.member, func(r *cluster.Reported) { r.Config = "new" })
		}
		want := "h1 reloaded its configuration; weight of h2 is 5 in the file, not 1: " + tt.want
		if got, err := f.client().Reload(t.Context()); err != nil || got != want {
			t.Errorf("%q, %v; want %q", got, err, want)
		}
	}
}

// TestReloadOfPublishedBackend checks that reload asks for no change on members that learn of it by themselves.
func TestReloadOfPublishedBackend(t *testing.T) {
	asked := 0
	f := newFixture(t)
	f.deps.Cluster = withHosts{f.deps.Cluster}
	f.deps.Reports = func(context.Context) (map[string]cluster.Reported, error) {
		if asked++; asked < 3 {
			return map[string]cluster.Reported{"h2": {}}, nil
		}
		return map[string]cluster.Reported{"h2": {Report: cluster.Report{Config: "new"}}}, nil
	}
	got := (&Server{deps: f.deps}).describePendingBackends(t.Context(), Reloaded{Differs: "weight", Config: "new"})
	if want := "weight: all members have accepted this change"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// withHosts is a cluster whose members publish their hosts.
type withHosts struct{ Cluster }

func (withHosts) State() *cluster.State { return &cluster.State{Hosts: []cluster.Host{{Name: "h1"}}} }

// TestSlowReload checks that a reload that outlasts the request is not reported as one that has failed.
func TestSlowReload(t *testing.T) {
	s := &Server{deps: Deps{Member: "h1", Reload: func(ctx context.Context) (Reloaded, error) {
		<-ctx.Done()
		return Reloaded{}, ctx.Err()
	}}}
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	const want = "the reload is still running on h1"
	if err := s.reload(ctx, &request{body: []byte("{}")}); err == nil || !strings.HasPrefix(err.Error(), want) {
		t.Errorf("reload = %v, want %q", err, want)
	}
}
