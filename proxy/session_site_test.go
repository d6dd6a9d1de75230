package proxy

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// TestReadsStayAtTheSite checks which servers get the reads of a member's sessions. The primary h1 and h2 are at east,
// and h3 and h4 are at west.
func TestReadsStayAtTheSite(t *testing.T) {
	for _, tt := range []struct {
		name, member, late, unweighted string
		redirect, attached             string
		hint                           lb.Target
		busy                           bool // the primary is saturated
		want, wantReadOnly             string
	}{
		{name: "without a site", member: "other", want: "h1 h2 h3 h4", wantReadOnly: "h2 h3 h4"},
		{name: "east", member: "h2", want: "h1 h2", wantReadOnly: "h2"},
		{name: "west", member: "h3", want: "h3 h4", wantReadOnly: "h3 h4"},
		{name: "a session returns", member: "h3", attached: "h2", redirect: "standby", want: "h3 h4", wantReadOnly: "h3 h4"},
		{name: "one is late", member: "h3", late: "h3", want: "h4", wantReadOnly: "h4"},
		{name: "both are late", member: "h3", late: "h3 h4", want: "h1 h2", wantReadOnly: "h2"},
		{name: "only the primary is near", member: "h1", late: "h2", want: "h1", wantReadOnly: "h3 h4"},
		{name: "a busy primary is near", member: "h1", late: "h2", busy: true, want: "h1", wantReadOnly: "h3 h4"},
		{name: "a standby is asked for", member: "h1", late: "h2", redirect: "standby", want: "h3 h4", wantReadOnly: "h3 h4"},
		{name: "no weight is near", member: "h1", unweighted: "h1 h2", want: "h3 h4", wantReadOnly: "h3 h4"},
		{name: "a named standby is hinted at", member: "h1", redirect: "h4", hint: lb.ToStandby, want: "h4", wantReadOnly: "h2"},
		{name: "a far standby is named", member: "h1", redirect: "h4", want: "h4", wantReadOnly: "h2"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			state, cfg := testState("h:1", "h:2", "h:3", "h:4"), testConfig(t)
			state.Sites = map[string]string{"h1": "east", "h2": "east", "h3": "west", "h4": "west"}
			observed := make(map[string]cluster.Observation)
			for i, b := range state.Backends {
				o := cluster.Observation{Alive: true, Ready: true, Role: b.Role}
				if strings.Contains(tt.late, b.Name) {
					o.LagSeconds = 3600
				}
				if state.Backends[i].Weight = 1; strings.Contains(tt.unweighted, b.Name) {
					state.Backends[i].Weight = 0
				}
				observed[b.Name] = o
			}
			if cfg.Member = tt.member; tt.redirect != "" {
				cfg.Balance.Redirects = []lb.Redirect{{User: "u", To: tt.redirect}}
			}
			s := newTest(t, cfg, newFakeCluster(state), Deps{})
			s.cluster.Observations = func() map[string]cluster.Observation { return observed }
			s.cluster.UpdateRouting()

			reads, readOnly := make(map[string]bool), make(map[string]bool)
			for i := range int64(24) {
				session := s.newSession(t.Context(), testClient("u"))
				session.env = newSessionEnv(session)
				for n := range int64(4) {
					session.env.setTime(monotonic.Now() + n*2*int64(readBackendTime))
					if tt.busy {
						s.cluster.Relief.Note(uint64(4*i+n+1), time.Second, time.Microsecond)
					}
					reads[cmp.Or(session.env.Choose(tt.attached, tt.hint), "h1")] = true
				}
				session.env.readBackend = tt.attached
				readOnly[session.readOnlyServer().Name] = true
			}
			if got := strings.Join(slices.Sorted(maps.Keys(reads)), " "); got != tt.want {
				t.Errorf("reads ran on %s, want %s", got, tt.want)
			}
			if got := strings.Join(slices.Sorted(maps.Keys(readOnly)), " "); got != tt.wantReadOnly {
				t.Errorf("read-only sessions ran on %s, want %s", got, tt.wantReadOnly)
			}
		})
	}
}
