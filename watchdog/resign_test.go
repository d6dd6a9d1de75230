package watchdog

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestLeaderThatLosesLargeMessagesResigns uses sizes at which only Raft's heartbeats pass, at which small calls pass too,
// and at which only the check of the path fails.
func TestLeaderThatLosesLargeMessagesResigns(t *testing.T) {
	for _, size := range []int{400, 1000, 9000} {
		synctest.Test(t, func(t *testing.T) {
			g, old := newLeased(t)
			g.network.limit(size, old.name)
			began := time.Now()
			leader := g.next(old)
			for _, m := range g.followers(old) {
				m.leases("a")
			}
			if took := time.Since(began); took > 12*time.Second {
				t.Errorf("size %d: the majority had its leases after %v, want at most 12s", size, took)
			}
			term, _, _ := leader.Leading()
			time.Sleep(time.Minute)
			if now, _, leads := leader.Leading(); !leads || now != term {
				t.Errorf("size %d: a minute later, the successor leads = %t in term %d, want term %d", size, leads, now, term)
			}
			old.caller.close() // Calls now need a new connection, whose handshake is large.
			if _, err := old.PlanTakeover(t.Context()); size < 9000 && !strings.Contains(fmt.Sprint(err), "the network blocks") {
				t.Errorf("size %d: a takeover on the former leader gives %v, want a refusal that names the network", size, err)
			}
			report := cluster.Report{MemberLinks: leader.Links()}
			if b := report.BlockageToMember(old.name); b.Of != cluster.LargePackets || !b.Lasted(time.Minute) {
				t.Errorf("size %d: the blockage of the link is %+v, want one of large packets for a minute", size, b)
			}
		})
	}
}

func TestFaultOfAllHostsKeepsTheLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		term, _, _ := leader.Leading()
		g.network.limit(9000, "h1", "h2", "h3")
		time.Sleep(time.Minute)
		g.network.limit(0)
		time.Sleep(time.Minute)
		if now, _, leads := leader.Leading(); !leads || now != term {
			t.Errorf("the leader leads = %t in term %d, want term %d", leads, now, term)
		}
	})
}

func TestSilenceIsNoBlockage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		silent := g.followers(leader)[0]
		silent.cutOff()
		for second := range 30 {
			if time.Sleep(time.Second); second == 15 {
				g.network.heal()
			}
			if b := (cluster.Report{MemberLinks: leader.Links()}).BlockageToMember(silent.name); b.Of != "" {
				t.Fatalf("after %d s, the link has the blockage %+v, want none", second+1, b)
			}
		}
	})
}
