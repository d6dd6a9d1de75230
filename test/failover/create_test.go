package failover

import (
	"context"
	"errors"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// TestClusterIsFoundedAgain restarts one of two members alone, and then resets the state of both. Their files list
// only their own host, and that of h1 would let it create a cluster.
func TestClusterIsFoundedAgain(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	in := startWithTimers(t.Context(), t, rig.Options{Servers: 2, OwnHostOnly: true, Watchdog: pairWatchdog})
	p := &pair{Installation: in, t: t, h1: in.Hosts[0], h2: in.Hosts[1]}
	await.Until(p.t, "a table", func(ctx context.Context) error {
		return p.exec(ctx, "CREATE TABLE IF NOT EXISTS taken (n int PRIMARY KEY)")
	})
	p.add(p.h2)
	p.consistsOf(p.h1, p.h2)
	p.writes()
	kill := func(hosts ...*rig.Host) {
		for _, h := range hosts {
			p.must(h.KillMember())
			<-h.MemberEnded()
		}
	}

	kill(p.h1, p.h2)
	p.must(p.h2.StartMember())
	p.says(p.h2, "status", "NO MAJORITY", "was primary")

	kill(p.h2)
	p.edit(p.h1, "bootstrap: false", "bootstrap: true")
	p.must(errors.Join(p.h1.DeleteMemberData(), p.h2.DeleteMemberData(), p.h1.StartMember(), p.h2.StartMember()))
	p.says(p.h1, "status", "watchdog create")
	p.says(p.h2, "status", "watchdog create")
	other := "h2=" + p.h2.IP + ":9000"
	p.refused(p.h1, "--yes", "watchdog", "create", other)
	p.order(p.h1, "watchdog", "create", "--yes", other)
	p.consistsOf(p.h1, p.h2)
	p.writes()
}
