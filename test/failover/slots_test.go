package failover

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/failover/installation"
	"github.com/pgproxy/pgproxy/test/failover/scenario"
)

// slotsTest is a cluster with wal_level logical.
type slotsTest struct {
	configTest
	consumers *scenario.Consumers // nil before startConsumers
}

const (
	standbySlots = "SHOW synchronized_standby_slots"
	copying      = "SELECT current_setting('sync_replication_slots') || ' ' || current_setting('hot_standby_feedback')"
	slotNames    = "SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots WHERE slot_type = 'logical'"
)

func startSlotsTest(t *testing.T, o rig.Options) *slotsTest {
	if o.Settings == nil {
		o.Settings = map[string]string{}
	}
	o.Settings["wal_level"], o.Settings["wal_retrieve_retry_interval"] = "logical", "200ms"
	o.Sections += restartHold
	return &slotsTest{configTest: configTest{restartTest{t, start(t.Context(), t, o)}}}
}

// startProtectedTest starts a long test on the selected version of PostgreSQL, or on 18 if that cannot copy slots.
func startProtectedTest(t *testing.T, o rig.Options) *slotsTest {
	pgtest.Long(t)
	bin, err := pgserver.FindBinaries()
	if err == nil && bin.Major < 17 {
		t.Logf("PostgreSQL %d cannot copy slots, so this test uses 18", bin.Major)
		o.Postgres, err = installation.Postgres(t.Context(), 18)
	}
	if err != nil {
		t.Fatal(err)
	}
	return startSlotsTest(t, o)
}

// awaitResult waits until get returns want.
func (t *slotsTest) awaitResult(what, want string, get func(context.Context) (string, error)) {
	t.Helper()
	await.Until(t, what, func(ctx context.Context) error {
		got, err := get(ctx)
		return cmp.Or(err, await.Equal(got, want))
	})
}

func (t *slotsTest) awaitValue(h *rig.Host, sql, want string) {
	t.Helper()
	t.awaitResult(sql+" on "+h.Name, want, func(ctx context.Context) (string, error) { return h.Query(ctx, sql) })
}

// summarize returns the name, state and copies of each slot.
func summarize(slots []pcp.Slot) string {
	var all []string
	for _, s := range slots {
		all = append(all, strings.TrimSpace(s.Name+" "+s.State+" "+strings.Join(s.Copies, ",")))
	}
	slices.Sort(all)
	return strings.Join(all, "; ")
}

// awaitSlots waits until the summary of pgproxy slots is want.
func (t *slotsTest) awaitSlots(h *rig.Host, want string) {
	t.Helper()
	t.awaitResult("slots on "+h.Name, want, func(ctx context.Context) (string, error) {
		var slots []pcp.Slot
		out, err := h.PCP(ctx, "slots", "-o", "json")
		if err == nil {
			err = json.Unmarshal([]byte(out), &slots)
		}
		return summarize(slots), err
	})
}

// awaitReady waits until the slots of both consumers have ready copies on the given servers, and none is lost.
func (t *slotsTest) awaitReady(h *rig.Host, copies string) {
	t.Helper()
	t.awaitSlots(h, "stream ready "+copies+"; subscription ready "+copies)
}

func (t *slotsTest) startConsumers() {
	t.Helper()
	t.awaitHealthy(t.in.Hosts[0])
	var err error
	t.consumers, err = scenario.StartConsumers(t.Context(), t.in.Cluster)
	t.Cleanup(t.consumers.Stop)
	t.must(err)
}

// deliver commits rows without waiting for a standby, and waits until the consumers have exactly the primary's rows.
func (t *slotsTest) deliver(primary *rig.Host, writer string, limit time.Duration) {
	t.Helper()
	began := time.Now()
	_, err := primary.QueryApp(t.Context(), "SET synchronous_commit = local; INSERT INTO rows (writer, id) SELECT '"+writer+"', generate_series(1, 100)")
	t.must(err)
	await.Until(t, "the consumers have the rows of "+writer, func(ctx context.Context) error {
		err := t.consumers.Compare(ctx, primary)
		if err != nil && limit < startTimeout { // only the time is in question, so drop the mark of late.Wrong
			err = errors.New(err.Error())
		}
		return err
	}, await.Limit(limit))
	t.Logf("the rows of %s took %.1f s", writer, time.Since(began).Seconds())
}

// promoteLosing runs promote --lose-slots, which must succeed, and name the slot before the switchover and in its result.
func (t *slotsTest) promoteLosing(h *rig.Host, slot string) {
	t.Helper()
	out := t.run(h, "promote "+h.Name+" --lose-slots", true)
	want := fmt.Sprintf(`(?s)will be lost unless %s gets a ready copy: %s\n.*switchover begins.*%[1]s is the primary on timeline[^\n]*were lost: %[2]s`, h.Name, slot)
	if !regexp.MustCompile(want).MatchString(out) {
		t.Fatalf("promote has printed %q, want a match of %s", out, want)
	}
}

// TestLossOfSlot checks what every version of PostgreSQL gets for a slot that is not protected.
func TestLossOfSlot(tt *testing.T) {
	tt.Parallel()
	t := startSlotsTest(tt, rig.Options{Servers: 2})
	h1, h2 := t.in.Host("h1"), t.in.Host("h2")
	bin, err := pgserver.FindBinaries()
	t.must(err)
	if t.awaitHealthy(h1); bin.Major >= 17 {
		t.run(h1, "config set failover.logical_slots=flagged", true)
	}
	const create = "SELECT pg_create_logical_replication_slot('orders', 'test_decoding')"
	t.must(h1.Exec(t.Context(), create))
	t.awaitSlots(h2, "orders unprotected")

	t.run(h2, "restart", true, "h2 is not promoted, because it has no ready copy of these logical slots: orders", "restart the primary h1 in place", "h1 is the primary")
	t.awaitSlots(h2, "orders unprotected")

	t.run(h2, "promote h2", false, "h2 has no ready copy of these logical slots: orders; nothing was changed")
	t.promoteLosing(h2, "orders")
	t.must(h2.Exec(t.Context(), create))
	t.awaitSlots(h1, "orders lost; orders unprotected")
	t.run(h1, "status", false, "the logical slot orders was lost in a change of the primary")
	t.run(h1, "slots forget other", false, `no logical slot "other" is reported as lost`)
	t.run(h1, "slots forget orders", true)
	t.awaitSlots(h1, "orders unprotected")
	t.awaitHealthy(h1)

	text, err := os.ReadFile(h1.Config)
	t.must(err)
	changed := t.file(strings.Replace(string(text), "failover: {", "failover: {logical_slots: all, ", 1))
	out, err := exec.CommandContext(t.Context(), programs.Proxy, "check", "-c", changed).CombinedOutput()
	if got, want := err != nil && strings.Contains(string(out), "all needs PostgreSQL 17 or later"), bin.Major < 17; got != want {
		t.Errorf("check has refused all on PostgreSQL %d: %t, want %t: %v\n%s", bin.Major, got, want, err, out)
	}
}

// TestProtectedSlotsSurvive follows two consumers through a frozen standby, a switchover and a rolling restart. The
// operator has given all servers the same synchronized_standby_slots, which is right only while h1 is the primary.
func TestProtectedSlotsSurvive(tt *testing.T) {
	t := startProtectedTest(tt, rig.Options{
		Sections: synchronousFailover("on"), Settings: map[string]string{"synchronized_standby_slots": "pgproxy_h2,pgproxy_h3"},
	})
	h1, h2, h3 := t.in.Host("h1"), t.in.Host("h2"), t.in.Host("h3")
	t.startConsumers()
	t.deliver(h1, "first", startTimeout)
	t.awaitReady(h3, "h2,h3")
	t.checkShown(h3)
	t.checkNoDifference(h3)

	t.must(h3.FreezeServer())
	t.deliver(h1, "frozen", 10*time.Second)
	t.awaitValue(h1, standbySlots, "pgproxy_h2")
	t.must(h3.ThawServer())
	t.awaitReady(h3, "h2,h3")

	if out := t.run(h3, "promote h2", true); strings.Contains(out, "lost") {
		t.Errorf("promote has printed %q, want no word of a loss", out)
	}
	t.deliver(h2, "promoted", startTimeout)
	t.awaitValue(h2, standbySlots, "pgproxy_h1, pgproxy_h3")
	t.awaitReady(h3, "h1,h3")

	t.run(h3, "restart", true, "switch over to h1", "h1 is the primary")
	t.deliver(h1, "restarted", startTimeout)
	t.awaitReady(h3, "h2,h3")
	t.awaitHealthy(h3)
}

// checkShown checks that the metrics and the status page of h show both slots as read, and ready on h2 and h3.
func (t *slotsTest) checkShown(h *rig.Host) {
	t.Helper()
	for metric, want := range map[string]string{"active": "1", "ready_copies": "2"} {
		name := "pgproxy_logical_slot_" + metric + `{slot="subscription"}`
		t.awaitResult(name, want, func(ctx context.Context) (string, error) {
			value, err := h.Metric(ctx, name)
			return fmt.Sprint(value), err
		})
	}
	if got, err := h.Metric(t.Context(), `pgproxy_logical_slot_retained_bytes{slot="stream"}`); got <= 0 || err != nil {
		t.Errorf("the slot retains %v bytes (%v), want more than 0", got, err)
	}
	t.awaitResult("the page shows the slots", "stream ready h2,h3; subscription ready h2,h3; connected", func(ctx context.Context) (string, error) {
		slots, err := slotsOnPage(ctx, h)
		if len(slots) == 0 {
			return "", err
		}
		return summarize(slots) + "; " + slots[0].Consumer + slots[0].Database, err // a reader without the token gets no names
	})
}

// slotsOnPage returns the slots in the first state that the status page of h sends to a browser.
func slotsOnPage(ctx context.Context, h *rig.Host) ([]pcp.Slot, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+h.IP+":9719/events", nil)
	if err != nil {
		return nil, err
	}
	response, err := (&http.Transport{DialContext: h.Net.DialContext, DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	for lines, previous := bufio.NewReader(response.Body), ""; ; {
		line, err := lines.ReadString('\n')
		if err != nil {
			return nil, err
		}
		if previous == "event: state\n" {
			var state struct{ Slots []pcp.Slot }
			err := json.Unmarshal([]byte(strings.TrimPrefix(line, "data:")), &state)
			return state.Slots, err
		}
		previous = line
	}
}

// checkNoDifference checks that status does not count the settings for the copies as a difference of the standby h. It
// makes another setting differ, to know that the servers have been compared.
func (t *slotsTest) checkNoDifference(h *rig.Host) {
	t.Helper()
	t.awaitValue(h, copying, "on on")
	t.alter(h, "SET work_mem = '5MB'")
	var notes []pcp.Problem
	await.True(t, "status notes the difference", func() bool {
		notes, _ = currentProblems(t.Context(), t.T, h)
		notes = slices.DeleteFunc(notes, func(p pcp.Problem) bool { return p.Kind != "settings_differ" })
		return slices.ContainsFunc(notes, func(p pcp.Problem) bool { return strings.Contains(p.Text, "work_mem") })
	})
	if len(notes) != 1 || regexp.MustCompile(`_slots|_feedback| more`).MatchString(notes[0].Text) {
		t.Errorf("status notes %+v, want only work_mem on %s", notes, h.Name)
	}
	t.alter(h, "RESET work_mem")
}

func (t *slotsTest) alter(h *rig.Host, change string) {
	t.Helper()
	t.must(h.Exec(t.Context(), "ALTER SYSTEM "+change))
	t.must(h.Exec(t.Context(), "SELECT pg_reload_conf()"))
}

// TestProtectedSlotAhead lets the consumers receive commits that no standby has, and then loses the primary.
func TestProtectedSlotAhead(tt *testing.T) {
	t := startProtectedTest(tt, rig.Options{Sections: synchronousFailover("off, logical_slots: all")})
	h1 := t.in.Host("h1")
	t.startConsumers()
	t.deliver(h1, "first", startTimeout)
	t.awaitReady(h1, "h2,h3")

	t.must(h1.StopProcesses(t.Context(), regexp.MustCompile(`^walsender `+pgserver.ReplUser+` [0-9.]+\(\d+\) streaming`)))
	t.deliver(h1, "discarded", startTimeout)
	t.awaitValue(h1, standbySlots, "")
	t.awaitSlots(h1, "stream not ready; subscription not ready")
	t.await(h1, "status", "no standby streams to protect stream")
	t.must(h1.SwitchOff())

	var primary, standby *rig.Host
	await.True(tt, "a standby is promoted", func() bool { return len(t.in.Primaries(t.Context())) == 1 })
	if primary, standby = t.in.Host("h2"), t.in.Host("h3"); t.in.Primaries(t.Context())[0] != primary {
		primary, standby = standby, primary
	}
	t.awaitSlots(standby, "stream lost; subscription lost")
	await.Until(t, "clients are admitted", func(ctx context.Context) error {
		nodes, err := t.in.Nodes(ctx)
		if err == nil && !slices.ContainsFunc(nodes, func(n clusterstatus.Node) bool {
			return n.Role == "primary" && n.Status == "up" && n.Address != h1.IP+":5432"
		}) {
			err = fmt.Errorf("the servers are %v", nodes)
		}
		return err
	})
	if got, err := primary.Query(t.Context(), slotNames); got != "" || err != nil {
		t.Fatalf("%s admits clients with the slots %q (%v), want none", primary.Name, got, err)
	}
	const ahead = "lacks 0 of the 100 rows of h. .., and has 100 others"
	if got := fmt.Sprint(t.consumers.Compare(t.Context(), primary)); len(regexp.MustCompile(ahead).FindAllString(got, -1)) != 2 {
		t.Fatalf("the comparison gives %q, want %q for both consumers", got, ahead)
	}

	for _, slot := range []string{scenario.StreamSlot, scenario.SubscriptionSlot} {
		t.must(t.consumers.Renew(t.Context(), primary, slot))
	}
	t.deliver(primary, "renewed", startTimeout)
	t.awaitSlots(standby, fmt.Sprintf("stream lost; stream ready %s; subscription lost; subscription ready %[1]s", standby.Name))
	t.run(standby, "status", false, "stream was lost in a change of the primary", "subscription was lost in a change of the primary")
	t.run(standby, "slots forget stream subscription", true)
	t.awaitReady(standby, standby.Name)
	t.must(h1.SwitchOn())
	t.awaitReady(standby, "h1,"+standby.Name)
	t.awaitHealthy(standby)
}

// createUnread creates a slot with the failover flag that nobody reads. Its copies cannot become ready, because the
// standbys have passed its position before they begin to copy it.
func (t *slotsTest) createUnread(primary *rig.Host, name string) {
	t.Helper()
	t.must(primary.Exec(t.Context(), "SELECT pg_create_logical_replication_slot('"+name+"', 'test_decoding', failover => true);"+
		"BEGIN; CREATE TABLE "+name+" (); COMMIT; BEGIN; DROP TABLE "+name+"; COMMIT"))
	t.awaitSlots(primary, name+" not ready")
}

// TestProtectedSlotUnread checks the agents' settings and promote, with slots whose copies never become ready.
func TestProtectedSlotUnread(tt *testing.T) {
	t := startProtectedTest(tt, rig.Options{Servers: 2, Witness: true})
	h1, h2 := t.in.Host("h1"), t.in.Host("h2")
	t.awaitHealthy(h1)
	t.checkSettingsReturn(h1, h2)

	t.run(h1, "config set failover.logical_slots=flagged", true)
	t.createUnread(h1, "orders")
	t.run(h2, "promote h2", false, "h2 has no ready copy of these logical slots: orders; nothing was changed")
	t.awaitValue(h1, "SELECT pg_is_in_recovery()", "f")
	t.await(h2, "status", "orders has no ready copy on h2")
	t.promoteLosing(h2, "orders")
	t.awaitSlots(h1, "orders lost")
	t.run(h1, "slots forget orders", true)
	t.await(h1, "status", "the logical replication slot orders is left from before")
	t.must(h1.Exec(t.Context(), "SELECT pg_drop_replication_slot('orders')"))

	t.run(h1, "config unset failover.logical_slots", true)
	t.awaitValue(h1, copying, "off off")
	t.createUnread(h2, "invoices")
	t.promoteLosing(h1, "invoices")
	t.awaitSlots(h2, "invoices lost")
}

// checkSettingsReturn checks that the agents keep the operator's entry in synchronized_standby_slots, and put back the
// operator's values when the last slot is dropped.
func (t *slotsTest) checkSettingsReturn(primary, standby *rig.Host) {
	t.must(primary.Exec(t.Context(), "SELECT pg_create_physical_replication_slot('archive', true)"))
	t.alter(primary, "SET synchronized_standby_slots = archive")
	t.alter(standby, "SET hot_standby_feedback = off")
	t.awaitValue(primary, standbySlots, "archive")
	t.createUnread(primary, "brief")
	t.awaitValue(primary, standbySlots, "pgproxy_h2, archive")
	t.awaitValue(standby, copying, "on on")

	t.must(primary.Exec(t.Context(), "SELECT pg_drop_replication_slot('brief')"))
	t.awaitValue(primary, standbySlots, "archive")
	t.awaitValue(standby, copying, "off off")
	t.awaitValue(standby, slotNames, "")
	t.awaitSlots(primary, "")
	text, err := os.ReadFile(filepath.Join(standby.DataDir, "postgresql.auto.conf"))
	t.must(err)
	if got := regexp.MustCompile(`(?m)^(hot_standby_feedback|sync\w+_slots) .*`).FindAllString(string(text), -1); !slices.Equal(got, []string{"hot_standby_feedback = 'off'"}) {
		t.Errorf("postgresql.auto.conf of %s has %q, want only the operator's hot_standby_feedback", standby.Name, got)
	}
	t.alter(primary, "RESET synchronized_standby_slots")
	t.must(primary.Exec(t.Context(), "SELECT pg_drop_replication_slot('archive')"))
}
