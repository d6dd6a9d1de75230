package member

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion/exhaustiontest"
)

func TestFileDefects(t *testing.T) {
	m, dir, _ := newTestMember(t, map[string]string{
		"pgproxy.yaml": `{name: h1, data_dir: data, backends: [{name: h1, address: "127.0.0.1:1"}], monitor: {password_file: password}}`,
		"password":     "old\r\n",
	})
	for _, c := range []struct{ content, want string }{
		{"old\n", ""},
		{"old", ""},
		{"new\n", "has another password"},
		{"", "would not start again"},
	} {
		if err := os.WriteFile(filepath.Join(dir, "password"), []byte(c.content), 0o600); err != nil {
			t.Fatal(err)
		}
		got := fileDefects(filepath.Join(dir, "pgproxy.yaml"), m.running())
		if (len(got) == 0) != (c.want == "") || !strings.Contains(fmt.Sprint(got), c.want) {
			t.Errorf("with the password %q, the defects are %v, want %q", c.content, got, c.want)
		}
	}
}

func TestBlockedMembers(t *testing.T) {
	up := func(member, address string) cluster.MemberLink {
		return cluster.MemberLink{To: member, Address: address, State: cluster.LinkUp}
	}
	always := []cluster.MemberLink{
		up("h2", "open"), up("h2", "blocked"), // Another network is enough.
		up("h3", "blocked"),
		{To: "h4", Address: "blocked", State: cluster.LinkDown},
	}
	stopping := []cluster.MemberLink{up("h5", "blocked")}
	links := func() (all []cluster.MemberLink) {
		all, stopping = slices.Concat(always, stopping), nil
		return all
	}
	got := blockedMembers(t.Context(), "h1", links, func(_ context.Context, address string) (net.Conn, error) {
		if address == "blocked" {
			return nil, errors.New("refused")
		}
		conn, _ := net.Pipe()
		return conn, nil
	})
	if len(got) != 1 || !strings.Contains(got[0].Text, "the member h3") {
		t.Errorf("the defects are %v, want one about h3", got)
	}
	got = blockedMembers(t.Context(), "h1", links, func(context.Context, string) (net.Conn, error) { return nil, exhaustiontest.ErrNoPorts })
	if want := exhaustion.PortsAdvice("h1"); len(got) != 2 || got[0].Advice != want {
		t.Errorf("without a free port, the defects are %v, want two with the advice %q", got, want)
	}
}
