package health

import (
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func second(n int) time.Time { return time.Unix(int64(n), 0) }

// seen returns a probe of a standby at the given second.
func seen(at int, received, replayed cluster.LSN, xactAge float64) lastProbe {
	return lastProbe{
		obs:  cluster.Observation{Backend: "s", At: second(at), Alive: true, Ready: true, Role: cluster.RoleStandby},
		info: &serverInfo{role: cluster.RoleStandby, timeline: 1, received: received, replayed: replayed, xactAge: xactAge},
	}
}

// primaryAt returns a probe of the primary at the given second.
func primaryAt(at int, lsn cluster.LSN) cluster.Observation {
	return cluster.Observation{Backend: "p", At: second(at), Ready: true, Role: cluster.RolePrimary, Timeline: 1, LSN: lsn}
}

func TestLag(t *testing.T) {
	// The primary wrote 100 bytes a second, from 0 at second 0 to 1000 at second 10.
	wal := primaryWAL{validFor: 4 * time.Second}
	for i := range 11 {
		wal.add(primaryAt(i, cluster.LSN(100*i)))
	}
	other := seen(10, 500, 500, 3)
	other.info.timeline = 2
	for _, c := range []struct {
		name    string
		s       lastProbe
		up      bool
		bytes   uint64
		seconds float64
	}{
		{"level", seen(10, 1000, 1000, 99), true, 0, 0},
		{"ahead of the last observation", seen(10, 1050, 1050, 99), true, 0, 0},
		{"asked before the primary: what was written since is not lag", seen(8, 800, 800, 99), true, 0, 0},
		{"replay is behind, by its clock", seen(10, 1000, 500, 2), true, 500, 2},
		{"replay is behind, its clock is wrong", seen(10, 1000, 500, 3600), true, 500, 5},
		{"its receiver is cut off: that all is replayed says nothing", seen(10, 500, 500, 3600), true, 500, 5},
		{"no commit replayed yet", seen(10, 1000, 500, -1), true, 500, 5},
		{"another timeline: no bytes, its own clock", other, true, 0, 3},
		{"one probe of the primary is missing", seen(12, 1000, 1000, 99), true, 0, 0},
		{"the primary is up and unseen", seen(70, 1000, 1000, 99), true, 0, 60},
		{"the primary is up and unseen, and commits arrive", seen(70, 7000, 7000, 0.5), true, 0, 0.5},
		{"no primary, and nothing to wait for", seen(70, 900, 900, 3600), false, 100, 0},
		{"no primary, and its last record is incomplete", seen(70, 1010, 1000, 3600), false, 0, 0},
		{"no primary, and replay goes on", seen(10, 900, 500, 3600), false, 500, 5},
		{"no primary, and the stream had ended before", seen(70, 200, 200, 3600), false, 800, 8},
	} {
		t.Run(c.name, func(t *testing.T) {
			wal.up = c.up
			age, _ := wal.lag(c.s)
			if b := wal.lagBytes(c.s); b != c.bytes || age.Seconds() != c.seconds {
				t.Errorf("%d bytes, %v; want %d, %v s", b, age, c.bytes, c.seconds)
			}
		})
	}
}

// members is a fake Cluster whose primary is p.
type members struct {
	status cluster.Status
	probe  cluster.Observation
	cutOff bool // true if this member has lost contact with the majority
}

func (m *members) LeaseEnd() time.Time {
	if m.cutOff {
		return time.Time{}
	}
	return time.Now().Add(time.Hour)
}

func (m *members) PrimaryProbe() cluster.Observation { return m.probe }

func (m *members) State() *cluster.State {
	return &cluster.State{Primary: "p", Timeline: 1, Backends: []cluster.Backend{{Name: "p", Status: m.status}}}
}

// TestLagOfUnreachablePrimary checks the lag of a standby that receives no WAL, as seen by a member that
// cannot probe the primary.
func TestLagOfUnreachablePrimary(t *testing.T) {
	others := &members{status: cluster.StatusUp}
	m := watchNothing(t, others)
	now := 0
	// run simulates the given number of seconds and then checks the lag. reported returns the LSN from
	// another member's probe, and may be nil.
	run := func(what string, seconds int, reported func() cluster.LSN, want float64) {
		t.Helper()
		for range seconds {
			if now++; reported != nil {
				others.probe = primaryAt(now, reported())
			}
			m.post((*m.probers.Load())["s"], seen(now, 100, 100, -1))
		}
		if got := m.Observations()["s"].LagSeconds; got != want {
			t.Errorf("%s: the age is %v s, want %v", what, got, want)
		}
	}
	idle, busy := func() cluster.LSN { return 100 }, func() cluster.LSN { return cluster.LSN(100 + now) }
	run("no member has seen the primary yet", 21, nil, 20)
	run("the primary is idle", 100, idle, 0)
	run("this member hears nothing from the others", 30, nil, 30)
	others.status = cluster.StatusDown
	run("the primary is down", 100, nil, 0)
	others.cutOff = true
	run("there may be a new primary", 20, nil, 20)
	others.cutOff = false
	run("there is none", 1, nil, 0)
	others.status = cluster.StatusUp
	run("the primary is up again", 2, nil, 2)
	run("the primary is idle again", 1, idle, 0)
	run("the primary writes for longer than the track reaches", 3*trackLength, busy, 3*trackLength)
	others.status = cluster.StatusDown
	run("the primary is down again", 100, nil, 3*trackLength)
}

// watchNothing returns a Monitor for backends p and s without starting it. The test posts the probe results
// itself.
func watchNothing(t *testing.T, c Cluster) *Monitor {
	t.Helper()
	primary := func() (string, uint32) { return "p", 1 }
	m, err := New(Default(), []Target{{Name: "p"}, {Name: "s"}}, nil, primary, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
	check(t, err)
	m.SetCluster(c)
	return m
}
