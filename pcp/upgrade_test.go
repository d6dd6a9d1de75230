package pcp

import (
	"fmt"
	"strings"
	"testing"
)

func TestLinkNotes(t *testing.T) {
	for _, c := range []struct {
		gigabytes uint64
		link      bool
		want      string
	}{
		{75, false, "[]"},
		{76, false, "10 minutes at 1 Gbit/s. With --link-standby, h2 needs none"},
		{2000, false, "267 minutes"},
		{2000, true, "[Once h2 is linked, it cannot return to PostgreSQL 15."},
	} {
		plan := UpgradePlan{From: 15, Standbys: []string{"h2", "h3"}, CopyBytes: c.gigabytes * 1e9, LinkStandby: c.link}
		if got := fmt.Sprint(plan.linkNotes()); !strings.Contains(got, c.want) {
			t.Errorf("%+v: the notes are %q, want %q", c, got, c.want)
		}
	}
}
