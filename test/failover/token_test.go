package failover

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/pcp"
)

// TestTokenWorksOnEveryMember checks that each member offers the primary's configuration, and that the token stays
// out of the logs and the events.
func TestTokenWorksOnEveryMember(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	ctx := t.Context()
	in := start(ctx, t, rig.Options{})
	var token pcp.JoinToken
	out, err := in.Hosts[1].PCP(ctx, "token", "--ttl", "10m", "-o", "json")
	if err := errors.Join(err, json.Unmarshal([]byte(out), &token)); err != nil {
		t.Fatal(out, err)
	}
	if want := "pgproxy join " + in.Hosts[1].IP + " --token " + token.Token; token.Command != want {
		t.Errorf("got %q, want %q", token.Command, want)
	}
	guest := invite.Host{Name: "guest", Key: invite.NewHostKey()}
	for _, h := range in.Hosts {
		var o *invite.Offer
		client, err := invite.NewClient(h.IP, token.Token)
		if err == nil {
			err = in.Hosts[0].Net.Do(func() (err error) { o, err = client.Claim(ctx, guest); return err })
		}
		if err != nil {
			t.Fatal(h.Name, err)
		}
		hasSecret := slices.ContainsFunc(o.Files, func(f invite.File) bool { return f.Key == "watchdog.secret_file" && len(f.Content) > 0 })
		hasHBA := slices.ContainsFunc(o.Postgres.Files, func(f invite.File) bool { return f.Path == o.Postgres.HBAFile && len(f.Content) > 0 })
		if o.Config.Path != h.Config || o.Postgres.DataDirectory != in.Host(o.Primary).DataDir || o.Major < 13 || !hasSecret || !hasHBA {
			t.Errorf("%s offers %s and %s (secret: %t, HBA file: %t) with %+v", h.Name, o.Config.Path, o.Postgres.DataDirectory, hasSecret, hasHBA, o.Preview)
		}
	}
	report := in.Report(ctx, 10000)
	if strings.Contains(report, token.Token) || strings.Contains(report, guest.Key) || !strings.Contains(report, "a join token was used by guest") {
		t.Errorf("the logs and events contain a secret, or lack the use of the token:\n%s", report)
	}
}
