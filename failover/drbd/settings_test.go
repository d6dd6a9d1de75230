package drbd

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/drbdpair"
)

func TestCheckReadsTheKernel(t *testing.T) {
	for _, c := range []struct {
		nine          bool
		option, value string
	}{
		{false, "fencing", "dont-care"},
		{false, "protocol", "A"},
		{false, "after-sb-1pri", "discard-secondary"},
		{true, "fencing", "resource-only"},
		{true, "allow-two-primaries", "yes"},
		{true, "auto-promote", "yes"},
		{true, "quorum", "majority"},
	} {
		pair := drbdpair.New()
		pair.Nine = c.nine
		inKernel := func() []string {
			all := testConfig.Lacks(t.Context(), serviceOn(pair.Host(0)).device.run)
			return slices.DeleteFunc(all, func(s string) bool { return !strings.Contains(s, "DRBD runs with") && !strings.Contains(s, "kernel") })
		}
		if got := inKernel(); len(got) > 0 {
			t.Errorf("%+v: with the right options got %q", c, got)
		}
		pair.Host(0).Options = map[string]string{c.option: c.value}
		if got := inKernel(); len(got) != 1 || !strings.Contains(got[0], c.option+" "+c.value) || !strings.HasSuffix(got[0], "drbdadm adjust r0") {
			t.Errorf("%+v: got %q, want the option and the command", c, got)
		}
		pair.Host(0).PowerOff()
		if got := inKernel(); len(got) > 0 {
			t.Errorf("%+v: without the resource got %q", c, got)
		}
	}
}

// TestSettingsChangeWhileRunning checks that the record forbids a failover to the peer's disk while the owner
// runs with unsafe settings.
func TestSettingsChangeWhileRunning(t *testing.T) {
	for want, spoil := range map[string]func(*drbdpair.Host){
		"fencing dont-care": func(h *drbdpair.Host) { h.Options = map[string]string{"fencing": "dont-care"} },
		"crm-fence-peer.sh": func(h *drbdpair.Host) { h.FencePeer = "/usr/lib/drbd/crm-fence-peer.sh" },
	} {
		onBothVersions(t, want, func(t *testing.T, c *rig) {
			c.with(func(p *drbdpair.Pair) { spoil(p.Host(1)) })
			time.Sleep(handlerCheckInterval + 2*time.Second)
			c.wantTrouble(t, 1, want)
			c.holds(t, 0, "h1", "h2") // the secondary's settings do not affect writes

			c.give(t, "h2")
			time.Sleep(5 * time.Second)
			c.wantTrouble(t, 1, want)
			c.holds(t, 1, "h2")
			c.idles(t)

			c.with(func(p *drbdpair.Pair) { p.Host(1).FencePeer = "" })
			c.drbdadm(t, 1, "adjust")
			time.Sleep(handlerCheckInterval + 2*time.Second)
			c.holds(t, 1, "h2", "h1")
			if got := c.keepers[1].Report().Trouble; got != "" {
				t.Errorf("after the correction it reports %q", got)
			}

			c.with(func(p *drbdpair.Pair) { spoil(p.Host(1)) })
			time.Sleep(handlerCheckInterval + 2*time.Second)
			c.holds(t, 1, "h2")
		})
	}
}

// TestSettingsCannotBeRead checks that a failed check of the settings keeps the previous result. The peer's
// disk must be neither removed from the record nor added to it.
func TestSettingsCannotBeRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := drbdpair.New().Host(0)
		s := serviceOn(h)
		works := s.device.run
		fails := func(ctx context.Context, program string, args ...string) (string, error) {
			if args[0] == "show" {
				return "", errors.New("it has not ended")
			}
			return works(ctx, program, args...)
		}
		for _, options := range []map[string]string{nil, {"protocol": "A"}} {
			h.Options, s.device.run = options, works
			before, _ := s.Look(t.Context())
			s.device.run = fails
			l, err := s.Look(t.Context())
			if err != nil || l.Unsafe != before.Unsafe || (l.Unsafe == "") != (options == nil) || !strings.Contains(l.Unchecked, "not ended") {
				t.Errorf("with %v got %+v, %v after %+v", options, l, err, before)
			}
		}
	})
}
