package hook

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestTestEvent checks that a test event reaches every hook once, without a majority and despite a list of events.
func TestTestEvent(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		d, _ := w.start("a",
			Config{URL: "http://x", Timeout: time.Second, Events: []cluster.NoticeKind{cluster.NoticeFailover}},
			Config{URL: "http://y", Timeout: time.Second, Retries: 5},
			Config{Command: []string{"curl https://h/s3cret"}, Timeout: time.Second})
		w.locked(func() { w.leader, w.broken["y"] = "", "hangs" })
		want := fmt.Sprintf("[{on_event[0] <nil>} {on_event[1] no result within 1s} {on_event[2] %v}]", errNoProgram)
		if got := fmt.Sprint(d.Test(t.Context(), "anna")); got != want {
			t.Errorf("Test = %s, want %s", got, want)
		}
		w.expect(time.Minute, "y", "test")
		if got, want := w.expect(0, "x", "test")[0].Text, "main: test event from a: ordered by anna"; got != want {
			t.Errorf("the text is %q, want %q", got, want)
		}
	})
}

func TestFailing(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		const failing = "on_event[0]: the server sent no valid HTTP response"
		patient, hasty := Config{URL: "http://x", Timeout: time.Second, Retries: 10}, Config{URL: "http://x", Timeout: time.Second}
		d, _ := w.start("a", patient)
		set := func(broken string) { w.locked(func() { w.broken["x"] = broken }) }
		expect := func(when string, after time.Duration, want string) {
			t.Helper()
			<-time.After(after)
			if got, _ := d.Failing(); got != want {
				t.Errorf("%s: Failing = %q, want %q", when, got, want)
			}
		}
		set("fails")
		w.outage()
		expect("after three attempts", 5*time.Second, "")
		expect("after four attempts", 5*time.Second, failing)
		set("")
		expect("after a delivery", time.Minute, "")

		d.Configure([]Config{hasty})
		set("fails")
		w.outage()
		expect("after an event was given up", time.Second, failing)
		set("")
		expect("without a delivery", time.Hour, failing)
		if _, age := d.Failing(); age != time.Hour+time.Second {
			t.Errorf("the hook has been failing for %v, want 1h0m1s", age)
		}
		d.Test(t.Context(), "anna")
		expect("after a test event", 0, "")

		set("fails")
		w.locked(func() { w.problems = []cluster.Notice{{Problem: failingProblem, Member: "b"}} })
		expect("after an event about a failing hook", time.Minute, "")
		w.outage()
		expect("after another event", time.Second, failing)
		d.Configure(nil)
		expect("without the hook", time.Second, "")
		d.Configure([]Config{hasty})
		expect("with a new hook", time.Second, "")
	})
}

// TestMissingProgram checks that a missing program is a problem only while no member can deliver the events.
func TestMissingProgram(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		program := t.TempDir() + "/notify"
		missing := Config{Command: []string{program}, Timeout: time.Second}
		d, _ := w.start("a", missing)
		expect := func(when, want string) {
			t.Helper()
			<-time.After(2 * tick)
			if got, _ := d.Failing(); got != want {
				t.Errorf("%s: Failing = %q, want %q", when, got, want)
			}
		}
		publish := func(keys ...string) {
			if err := d.propose(t.Context(), cluster.OutboxChange{Member: "b", Keys: keys}); err != nil {
				t.Fatal(err)
			}
		}
		failing := "on_event[0]: " + errNoProgram.Error()
		expect("without the program", failing)
		w.locked(func() { w.running["b"] = true })
		publish(missing.Key())
		expect("while another member has it", "")
		publish()
		expect("after that member has lost it", failing)
		if err := os.WriteFile(program, nil, 0o700); err != nil {
			t.Fatal(err)
		}
		expect("after its installation", "")
	})
}
