package leave

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/pcp"
)

func TestLeaveOutlastsAnElection(t *testing.T) {
	for situation, tt := range map[string]struct {
		member    string
		election  time.Duration
		err       error
		quorum    bool
		waitsUpTo time.Duration
	}{
		"the members elect a leader": {member: "h1", election: 3 * time.Second, quorum: true, waitsUpTo: 4 * time.Second},
		"they never succeed":         {member: "h1", election: time.Hour, waitsUpTo: electionTimeout + time.Second},
		"the member has no majority": {member: "h1", election: time.Hour, err: &pcp.CutOff{Member: "h1"}},
		"the others have removed it": {member: "h2", election: time.Hour},
	} {
		synctest.Test(t, func(t *testing.T) {
			began, d := time.Now(), leaverView{member: "h1"}
			err := d.readMembers(t.Context(), func(context.Context) (pcp.Watchdog, error) {
				return pcp.Watchdog{Quorum: time.Since(began) >= tt.election, Members: []pcp.Member{{Name: tt.member}}}, tt.err
			})
			if waited := time.Since(began); !errors.Is(err, tt.err) || d.cluster.Quorum != tt.quorum || waited > tt.waitsUpTo {
				t.Errorf("%s: quorum = %t, %v after %v; want %t, %v within %v", situation, d.cluster.Quorum, err, waited, tt.quorum, tt.err, tt.waitsUpTo)
			}
		})
	}
}
