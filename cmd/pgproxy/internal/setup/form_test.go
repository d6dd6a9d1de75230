package setup

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/joining/founding"
	"github.com/pgproxy/pgproxy/pcp"
)

const formSecret = "n0JSmWv3oXzPzMqzZ9nHqmEwIuN9V0b7V0aDq0xLw1k="

func peersWith(t *testing.T, secret, port string) (*peers, error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(path, []byte(secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return newPeers(path, port)
}

func TestFormSecret(t *testing.T) {
	const want = "QdpGu+2O4JWtLE0u+OvpGRdXu0aKqN5iFvdqdEC0WFc="
	if p, err := peersWith(t, formSecret, "0"); err != nil || p.secrets[0] != want {
		t.Errorf("the secrets are %v (%v), want %s first, as in every release", p.secrets, err, want)
	}
	if _, err := peersWith(t, "correct horse battery staple", "0"); err == nil || !strings.Contains(err.Error(), "pgproxy keygen") {
		t.Errorf("a weak secret gives %v, want the advice to use pgproxy keygen", err)
	}
}

func TestCandidatesFindEachOther(t *testing.T) {
	const host = "127.0.0.1"
	reserved, err := net.Listen("tcp", host+":0")
	if err != nil {
		t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(reserved.Addr().String())
	reserved.Close()
	candidate, err := peersWith(t, formSecret, port)
	if err != nil {
		t.Fatal(err)
	}
	defer candidate.withdraw()
	own := founding.Statement{Address: host, Name: "h1", Server: founding.Server{Major: 15, Data: "rows"}, Promise: founding.Promise{Founder: host, ID: "1"}}
	if err := candidate.publish(own); err != nil {
		t.Fatal(err)
	}
	check := func(what, secret string, kind founding.Kind, statement founding.Statement) {
		t.Helper()
		p, err := peersWith(t, secret, port)
		if err != nil {
			t.Fatal(err)
		}
		if got := p.ask(t.Context(), founding.View{Hosts: []string{host}})[host]; got.Kind != kind || got.Statement != statement {
			t.Errorf("%s: the sighting is %+v, want the kind %d and %+v", what, got, kind, statement)
		}
	}
	check("same secret", formSecret, founding.Candidate, own)
	check("other secret", "m"+formSecret[1:], founding.WrongSecret, founding.Statement{})
	if own.Address = "10.77.0.12"; candidate.publish(own) == nil {
		check("forwarded address", formSecret, founding.Unreachable, founding.Statement{})
	}
}

func TestFormHosts(t *testing.T) {
	networks := []network{{netip.MustParsePrefix("10.77.0.11/24"), "eth0"}, {netip.MustParsePrefix("fd00::11/64"), "eth0"}}
	for _, tt := range []struct{ hosts, witnesses, want string }{
		{"10.77.0.12 10.77.0.11", "10.78.0.1", "10.77.0.12 10.77.0.11 10.78.0.1 at 10.77.0.11 allows 10.78.0.1/32"},
		{"FD00:0::11 fd00::12", "fd00::12", "fd00::11 fd00::12 at fd00::11 allows "},
		{"10.77.0.11 h2", "", `host "h2": want an IP address`},
		{"10.77.0.11 10.77.0.11", "", "10.77.0.11 is listed twice"},
		{"10.77.0.11", "10.77.0.11", "give the address of at least one host with a server"},
		{"10.77.0.12", "", "the list must have exactly one"},
		{"10.77.0.11 fd00::11", "", "the list must have exactly one"},
	} {
		c, own := Form{Hosts: strings.Fields(tt.hosts), Witnesses: strings.Fields(tt.witnesses)}, ""
		err := c.ParseHosts()
		if err == nil {
			own, err = c.place(networks)
		}
		got := strings.Join(slices.Concat(c.Hosts, []string{"at", own, "allows", strings.Join(c.Allow, " ")}), " ")
		if err != nil {
			got = err.Error()
		}
		if err == nil && got != tt.want || !strings.HasPrefix(got, tt.want) {
			t.Errorf("%s with the witnesses %q gives %q, want %q", tt.hosts, tt.witnesses, got, tt.want)
		}
	}
}

func TestFormKnowsWhoHasJoined(t *testing.T) {
	status := pcp.Status{
		Watchdog: pcp.Watchdog{Members: []pcp.Member{
			{Name: "h1", Address: "10.77.0.11:9000", State: "leader"},
			{Name: "down", Address: "10.77.0.12:9000", State: "lost"},
			{Name: "serverless", Address: "10.77.0.13:9000", State: "follower"},
			{Name: "configured", Address: "10.77.0.14:9000", State: "not a member"},
			{Name: "named", Address: "localhost:9000", State: "unknown"},
		}},
		Nodes: []pcp.Node{
			{Name: "h1", Address: "10.78.0.11:5432"},
			{Name: "db2", Address: "10.77.0.12:5432", Status: "down"},
			{Name: "configured", Address: "10.77.0.14:5432"},
			{Name: "named", Address: "localhost:5432"},
		},
	}
	for _, tt := range []struct{ hosts, witnesses, missing string }{
		{"10.77.0.11 10.77.0.12 127.0.0.1", "", ""},
		{"10.77.0.11 10.77.0.13", "10.77.0.13", ""},
		{"10.77.0.11 10.77.0.13", "", "10.77.0.13"},
		{"10.77.0.11 10.77.0.14", "", "10.77.0.14"},
		{"10.77.0.11 10.77.0.15", "10.77.0.15", "10.77.0.15"},
	} {
		c := Form{Hosts: strings.Fields(tt.hosts), Witnesses: strings.Fields(tt.witnesses)}
		err := c.checkJoined(t.Context(), status)
		if tt.missing == "" && err != nil || tt.missing != "" && (!errors.Is(err, errNotJoined) || !strings.HasPrefix(err.Error(), tt.missing)) {
			t.Errorf("%s with the witnesses %q gives %v, want the missing host %q", tt.hosts, tt.witnesses, err, tt.missing)
		}
	}
}
