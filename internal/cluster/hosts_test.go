package cluster

import (
	"fmt"
	"strings"
	"testing"
)

func TestSetHost(t *testing.T) {
	s := State{Format: Release101, Former: "db1", Backends: []Backend{{Name: "db1", Agent: "h1"}}}
	step := func(h Host, renew bool, wantErr string) {
		t.Helper()
		next, err := Apply(s, Command{Kind: KindHost, Host: &h, Renew: renew})
		if (err == nil) != (wantErr == "") || err != nil && !strings.Contains(err.Error(), wantErr) {
			t.Fatalf("%.40v: got error %v, want %q", h, err, wantErr)
		}
		if changes := err == nil && s.Host(h.Name) != h; changes != (next.Epoch > s.Epoch) || changes && (next.Hosts[0] != h || next.HostsEpoch != next.Epoch) {
			t.Fatalf("%v: epoch %d -> %d, hosts %v of epoch %d", h, s.Epoch, next.Epoch, next.Hosts, next.HostsEpoch)
		}
		s = next
	}
	step(Host{Name: "h1", Address: "a:1"}, false, "")
	step(Host{Name: "h1", Address: "a:1"}, false, "")
	step(Host{Name: "h1", Removed: true}, false, "host of the primary")
	step(Host{Name: "h2", Removed: true}, false, "")
	step(Host{Name: "h2", Address: "b:1"}, false, "was removed")
	step(Host{Name: "h2", Address: "b:1"}, true, "")
	step(Host{Name: "h2", Backends: strings.Repeat("x", maxHostSize+1)}, false, "more than")
	for i := range 2 * maxHosts {
		step(Host{Name: fmt.Sprint("gone", i), Removed: true}, false, "")
	}
	for i := range maxHosts - 2 {
		step(Host{Name: fmt.Sprint("new", i)}, false, "")
	}
	step(Host{Name: "last"}, false, "already has")
	if s.Host("h1").Address != "a:1" {
		t.Errorf("h1 was forgotten")
	}
}

func TestHostRefusals(t *testing.T) {
	checkSceneRefusals(t, func(s *scene) {
		s.command = Command{Kind: KindHost, Host: &Host{Name: "h1", Removed: true}}
	}, []sceneRow[string]{
		{"the primary's host is removed", nil, "host of the primary"},
		{"there has been no primary", func(s *scene) { s.Primary, s.Backend("h1").Role = "", RoleUnknown }, ""},
		{"the command has no host", func(s *scene) { s.command.Host = nil }, "names no member"},
		{"the host has no name", func(s *scene) { s.command.Host.Name = "" }, "names no member"},
	})
}

func TestRemovedHostIsKeptWhileThereIsRoom(t *testing.T) {
	s := newScene(t)
	s.apply(Command{Kind: KindHost, Host: &Host{Name: "h3", Removed: true}}, Command{Kind: KindHost, Host: &Host{Name: "h2"}})
	if !s.Host("h3").Removed {
		t.Errorf("the hosts are %+v, want h3 among them as removed", s.Hosts)
	}
}
