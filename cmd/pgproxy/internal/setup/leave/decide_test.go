package leave

import (
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/pcp"
)

// leaverViewOf describes a cluster that its first host wants to leave. Each word is a host, and is also its name.
func leaverViewOf(hosts string, synchronous failover.Synchronous) leaverView {
	d := leaverView{failover: failover.Default(), cluster: pcp.Watchdog{Quorum: true}}
	d.failover.Synchronous = synchronous
	for i, name := range strings.Fields(hosts) {
		is := func(word string) bool { return strings.Contains(name, word) }
		m := pcp.Member{Name: name, State: "follower", Witness: is("witness")}
		n := pcp.Node{Name: name, Status: "up", Role: "standby", ReplicationState: "streaming", SyncState: "async"}
		_, n.Site, _ = strings.Cut(name, "@")
		switch {
		case is("primary"):
			n.Role, n.ReplicationState, n.SyncState = "primary", "", ""
		case is("lost"):
			m.State, n.Status = "lost", "down"
		case is("never"):
			n.FailoverPriority = new(0)
		case is("async"):
			n.Synchronous = new(false)
		case is("chosen"): // by pgproxy
			n.SyncState, n.SyncSince = "quorum", new(time.Time)
		case is("sync"), is("potential"):
			n.SyncState = name
		}
		d.cluster.Members = append(d.cluster.Members, m)
		if !m.Witness {
			d.nodes = append(d.nodes, n)
		}
		if !m.Witness && host.IsStreaming(n) && !is("never") && d.plan.Successor == "" && d.server().Role == "primary" {
			d.plan.Successor = name
		}
		if i == 0 {
			if d.member = name; !m.Witness {
				d.backend = name
			}
		}
	}
	return d
}

func TestLeaveRefusals(t *testing.T) {
	const off, on, strict = failover.SynchronousOff, failover.SynchronousOn, failover.SynchronousStrict
	for _, c := range []struct {
		hosts       string
		synchronous failover.Synchronous
		want        string
	}{
		{"primary", off, "last host"},
		{"primary witness", off, "last host"},
		{"witness primary", strict, ""},
		{"primary a", off, ""},
		{"a primary lost", off, "no majority"},
		{"a primary b lost", off, ""},
		{"a primary b lost1 lost2", off, "no majority"},
		{"a b c", off, "no running primary"},
		{"primary never witness", off, "can replace it"},
		{"sync primary witness", on, ""},
		{"sync primary witness", strict, "wait forever"},
		{"sync primary never", strict, "wait forever"},
		{"sync primary async", strict, "wait forever"},
		{"sync primary a", strict, ""},
		{"primary sync witness", strict, "wait forever"},
		{"primary sync a", strict, ""},
		{"sync primary a", off, "synchronous_standby_names"},
		{"primary sync a", off, "synchronous_standby_names"},
		{"sync primary potential", off, ""},
		{"sync primary a", failover.SynchronousAuto, "synchronous_standby_names"},
		{"chosen primary a", failover.SynchronousAuto, ""},
	} {
		setuptest.WantError(t, c.hosts+", "+string(c.synchronous), leaverViewOf(c.hosts, c.synchronous).refusal(), c.want)
	}
}

func TestLeaveKeepsARemoteStandby(t *testing.T) {
	for hosts, want := range map[string]string{
		"a@w primary@e b@e": "outside the site e", "primary@e a@w b@w": "outside the site w", "a@e primary@e b@w": "", "primary@e a@e b@w": "",
	} {
		d := leaverViewOf(hosts, failover.SynchronousStrict)
		d.failover.SynchronousSite = failover.SiteOther
		setuptest.WantError(t, hosts, d.refusal(), want)
	}
}

func TestLeaveRemovesLastStandby(t *testing.T) {
	for hosts, want := range map[string]bool{"a primary witness": true, "primary a lost": true, "a primary b": false, "witness primary": false} {
		if got := leaverViewOf(hosts, failover.SynchronousOn).removesLastStandby(); got != want {
			t.Errorf("%s: removesLastStandby() = %t, want %t", hosts, got, want)
		}
	}
}
