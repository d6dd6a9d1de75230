package failover

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/installation"
	"github.com/pgproxy/pgproxy/test/failover/scenario"
)

const (
	// resumeWithin is the longest time for which writes may stop after a cable is pulled.
	resumeWithin = 20 * time.Second
	// pulledFor is how long a cable stays out at least. It exceeds failover.fence_after, so that a needless
	// fence or failover has time to happen.
	pulledFor = 15 * time.Second
)

// These are the networks, as indexes of rig.Host.Cables.
const (
	service = iota
	heartbeat
	replication
)

var networkNames = []string{service: "service", heartbeat: "heartbeat", replication: "replication"}

// cut describes the cables that are pulled on one host.
type cut struct {
	primary  bool // the host is that of the primary, not that of the standby
	networks []int
}

func (c cut) has(network int) bool { return slices.Contains(c.networks, network) }

// isolates reports whether the host loses all links to the other members.
func (c cut) isolates() bool { return c.has(service) && c.has(heartbeat) }

// failsOver reports whether the cut must lead to a failover. Any other cut must not.
func (c cut) failsOver() bool { return c.primary && c.has(service) }

func (c cut) String() string {
	name := map[bool]string{true: "primary", false: "standby"}[c.primary]
	for _, n := range c.networks {
		name += "-" + networkNames[n]
	}
	return name
}

// allCuts returns each single cable and each pair of cables, on each host. The order matters, because pgproxy
// refuses two failovers for an unreachable primary in a row: a lost host lies between them.
func allCuts() (all []cut) {
	for a := range networkNames {
		for b := a; b < len(networkNames); b++ {
			networks := slices.Compact([]int{a, b})
			all = append(all, cut{true, networks}, cut{false, networks})
		}
	}
	return all
}

// inTwoHalves runs a test with the cuts that include the clients' network, and at the same time with the others.
func inTwoHalves(t *testing.T, test func(*testing.T, []cut)) {
	for name, withService := range map[string]bool{"service": true, "others": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, slices.DeleteFunc(allCuts(), func(c cut) bool { return c.has(service) != withService }))
		})
	}
}

// threeNetworks returns the options for two hosts with networks for clients, heartbeats and replication,
// synchronous replication, and virtual IPs for writes, reads and replication.
func threeNetworks() rig.Options {
	return rig.Options{
		Servers: 2, Networks: true, Gateway: true, Sections: "failover: {synchronous: on}\n",
		VIPs: "  - {address: 10.77.0.101/24, interface: eth0, role: standby, check: [10.77.0.50]}\n" +
			"  - {address: " + rig.ReplicationSubnet + ".100/24, interface: eth2, role: replication}\n",
	}
}

// repair is called after the cables of victim are plugged in again, for example to switch a fenced host on.
type repair func(t *testing.T, c cut, victim, other *rig.Host)

// TestCablesWithWitness pulls cables in a cluster whose witness is only on the clients' network.
func TestCablesWithWitness(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	inTwoHalves(t, func(t *testing.T, cuts []cut) {
		o := threeNetworks()
		o.Witness = true
		pullCables(t, start(t.Context(), t, o), cuts, nil)
	})
}

// TestCablesWithFence pulls cables in a cluster of two members. Only a host that loses all links may be switched off.
func TestCablesWithFence(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	inTwoHalves(t, pullCablesWithFence)
}

func pullCablesWithFence(t *testing.T, cuts []cut) {
	power, o := newPowerSwitch(t), threeNetworks()
	o.Watchdog = pairWatchdog + power.config()
	in := startWithTimers(t.Context(), t, o)
	power.connect(in.Hosts)
	pullCables(t, in, cuts, func(t *testing.T, c cut, victim, other *rig.Host) {
		if power.isOff(other) || power.isOff(victim) != c.isolates() {
			t.Errorf("the host with the pulled cables is off: %v; the other host is off: %v", power.isOff(victim), power.isOff(other))
		}
		for _, h := range in.Hosts {
			if power.isOff(h) {
				power.switchOn(h)
			}
		}
	})
}

// TestCablesWithSlowStandby cuts off the primary while the standby's WAL receiver is suspended, so that the first
// failover is given up. A second one must follow while the cables are still out.
func TestCablesWithSlowStandby(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	o := threeNetworks()
	o.Witness = true
	primary, standby := awaitProtected(t, start(t.Context(), t, o))
	err := errors.Join(primary.Cables[service].Pull(), primary.Cables[replication].Pull(),
		standby.StopProcesses(t.Context(), regexp.MustCompile("walreceiver")))
	if err != nil {
		t.Fatal(err)
	}
	awaitEvent := func(text string) {
		t.Helper()
		await.True(t, "the events include "+text, func() bool {
			out, _ := standby.PCP(t.Context(), "events")
			return strings.Contains(out, text)
		})
	}
	awaitEvent("failover given up")
	if err := standby.ThawServer(); err != nil {
		t.Fatal(err)
	}
	awaitEvent(standby.Name + ": primary on timeline 2")
}

// pullCables runs a subtest for each cut. It stops if the cluster does not recover from one. after may be nil.
func pullCables(t *testing.T, in *installation.Installation, cuts []cut, after repair) {
	conn, err := pgx.ConnectConfig(t.Context(), in.ClientConfig(in.VIP, rig.ProxyPort, time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	_, err = conn.Exec(t.Context(), ledger.Table)
	if conn.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, c := range cuts {
		primary, standby := awaitProtected(t, in)
		t.Run(c.String(), func(t *testing.T) { pullAndPlug(t, in, after, c, primary, standby) })
	}
}

// awaitProtected waits until status finds no problem and the standby is synchronous, over the replication
// network.
func awaitProtected(t *testing.T, in *installation.Installation) (primary, standby *rig.Host) {
	t.Helper()
	await.True(t, "the cluster has no problem and a synchronous standby", func() bool {
		s, err := in.Hosts[0].Status(t.Context())
		synchronous := slices.ContainsFunc(s.Nodes, func(n clusterstatus.Node) bool { return n.Sync == "sync" })
		if err != nil || s.Healthy() != nil || !synchronous {
			time.Sleep(time.Second) // each attempt starts a process
			return false
		}
		if primary, standby = in.Hosts[0], in.Hosts[1]; s.Primary() == standby.Name {
			primary, standby = standby, primary
		}
		from, _ := primary.Query(t.Context(), "SELECT host(client_addr) FROM pg_stat_replication WHERE sync_state = 'sync'")
		return strings.TrimSpace(from) == standby.IPOn(rig.ReplicationSubnet)
	})
	return primary, standby
}

// pullAndPlug pulls the cables of one cut while a client writes, and plugs them in again.
func pullAndPlug(t *testing.T, in *installation.Installation, after repair, c cut, primary, standby *rig.Host) {
	victim, other, want := standby, primary, primary
	if c.primary {
		victim, other = primary, standby
	}
	if c.failsOver() {
		want = standby
	}
	writer := scenario.NewWriter(c.String(), 100*time.Millisecond, func() *pgx.ConnConfig { return in.ClientConfig(in.VIP, rig.ProxyPort, 2*time.Second) })
	stopWriter := writer.Start(t.Context())
	defer stopWriter()
	awaitWrites := func() {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), 2*resumeWithin)
		defer cancel()
		if err := writer.AwaitAcked(ctx, time.Now(), 5); err != nil {
			out, _ := other.PCP(t.Context(), "status")
			t.Errorf("%v\n%s", err, out)
		}
	}
	eachCable := func(do func(netlab.Cable) error) {
		for _, n := range c.networks {
			if err := do(victim.Cables[n]); err != nil {
				t.Fatal(err)
			}
		}
	}

	awaitWrites()
	term := raftTerm(t, other)
	eachCable(netlab.Cable.Pull)
	time.Sleep(pulledFor)
	awaitWrites()
	checkCablesNamed(t, c, victim, other)
	if now := raftTerm(t, other); now != term && !c.has(service) {
		t.Errorf("there was an election: %s, then %s", term, now)
	}
	if eachCable(netlab.Cable.Plug); after != nil {
		after(t, c, victim, other)
	}
	now, _ := awaitProtected(t, in)
	if now != want {
		t.Errorf("the primary was %s and is %s, want %s", primary.Name, now.Name, want.Name)
	}
	awaitWrites()
	stopWriter()
	checkRows(t, writer, now, c.failsOver())
}

// raftTerm returns the Raft term in the output of pgproxy watchdog.
func raftTerm(t *testing.T, h *rig.Host) string {
	out, _ := h.PCP(t.Context(), "watchdog")
	term := regexp.MustCompile(`term \d+`).FindString(out)
	if term == "" {
		t.Errorf("no term in\n%s", out)
	}
	return term
}

// checkCablesNamed checks that status on the other host names the interface of each pulled cable. An isolated
// member cannot report its interfaces, so it must be named as lost, and must show them itself if it runs.
func checkCablesNamed(t *testing.T, c cut, victim, other *rig.Host) {
	expect := func(on *rig.Host, pattern string) {
		if out, err := on.PCP(t.Context(), "status"); err == nil || !regexp.MustCompile(pattern).MatchString(out) {
			t.Errorf("status on %s does not fail with %q:\n%s", on.Name, pattern, out)
		}
	}
	on := other
	// The witness reaches a host only on the clients' network, so it gets no report from the victim if it leads.
	if leader, _ := other.PCP(t.Context(), "watchdog"); c.isolates() || c.has(service) && strings.HasPrefix(leader, "leader w1") {
		expect(other, "member "+victim.Name+" is lost")
		if on = victim; len(victim.MemberProcesses()) == 0 {
			return
		}
	}
	for _, n := range c.networks {
		expect(on, "member "+victim.Name+": there is no carrier on [^;]*"+victim.Cables[n].Interface)
	}
}

// checkRows checks that the primary has every acknowledged row, that writes never stopped for longer than
// resumeWithin, and that the timeline has changed only in an expected failover.
func checkRows(t *testing.T, w *ledger.Writer, primary *rig.Host, failedOver bool) {
	a, err := w.Account(t.Context(), primary.QueryApp, time.Time{})
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%d rows, and the longest time between two was %v", a.Acked, a.Gap.Round(100*time.Millisecond))
	if err := a.Check(0); err != nil {
		t.Errorf("on %s: %v", primary.Name, err)
	}
	timelines := map[string]bool{}
	for _, r := range w.Acked() {
		timelines[r.Timeline()] = true
	}
	if want := map[bool]int{false: 1, true: 2}[failedOver]; len(timelines) != want {
		t.Errorf("rows were written on %d timelines, want %d", len(timelines), want)
	}
	if a.Gap > resumeWithin {
		late.Fatal(t, &late.Error{Bound: resumeWithin, Err: fmt.Errorf("writes resumed after %v", a.Gap)})
	}
}
