package plan

import (
	"fmt"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// autoView returns the view of the primary h1, whose commits wait for h2 because failover.synchronous is auto.
func autoView() GuaranteeView {
	g := &cluster.Guarantee{
		Rule: cluster.SyncRule{Auto: true, Method: cluster.SyncAny, Standbys: 1}, ID: 5, Num: 1, Standbys: []cluster.GuaranteedBy{{Backend: "h2"}}, Token: "t",
	}
	return GuaranteeView{
		Backend: "h1", Primary: true, Own: true, Setting: g.Setting(), Tested: TestWrite{ID: 5, End: 100},
		State:   &cluster.State{Primary: "h1", Guarantee: g, Backends: []cluster.Backend{{Name: "h1", Agent: "m1"}, {Name: "h2", Agent: "m2"}}},
		Senders: []Sender{{Name: g.StandbyName("h2"), Slot: SlotName("h2"), Streams: true, Priority: 1, Flush: 100}},
	}
}

func TestAutoYieldsToOperator(t *testing.T) {
	standby := func(v *GuaranteeView) { v.Backend, v.Primary, v.Standby, v.Own = "h2", false, true, false }
	ended := func(v *GuaranteeView) { v.State.Guarantee, v.Own = nil, false }
	for _, c := range []struct {
		name       string
		change     func(*GuaranteeView)
		step, list string
	}{
		{"pgproxy's value", func(*GuaranteeView) {}, "in effect", ""},
		{"the same after the loss of data_dir", func(v *GuaranteeView) { v.Own = false }, "in effect", ""},
		{"pgproxy's value without unique names", func(v *GuaranteeView) { v.Setting = `ANY 1 ("h2")` }, "set", ""},
		{"the same from the operator", func(v *GuaranteeView) { v.Setting, v.Own = `ANY 1 ("h2")`, false }, "", `ANY 1 ("h2")`},
		{"ALTER SYSTEM SET", func(v *GuaranteeView) { v.Setting = "barman" }, "", "barman"},
		{"the same with on", func(v *GuaranteeView) { v.Setting, v.State.Guarantee.Rule.Auto = "barman", false }, "set", "barman"},
		{"a name that only looks unique", func(v *GuaranteeView) { v.Setting = "pod_0a1b2c3d" }, "", "pod_0a1b2c3d"},
		{"ALTER SYSTEM RESET", func(v *GuaranteeView) { v.Setting = "" }, "set", ""},
		{"postgresql.conf", func(v *GuaranteeView) { v.Beneath = "barman" }, "", "barman"},
		{"a standby with a copy of the primary's value", standby, "set", ""},
		{"a standby with the operator's value", func(v *GuaranteeView) { standby(v); v.Setting = "barman" }, "", "barman"},
		{"pgproxy's value after a reset of the cluster state", ended, "hand back", ""},
		{"an empty value of pgproxy's without a Guarantee", func(v *GuaranteeView) { v.State.Guarantee, v.Setting = nil, "" }, "hand back", ""},
		{"ALTER SYSTEM has emptied the operator's value", func(v *GuaranteeView) { ended(v); v.Setting, v.Beneath = "", "barman" }, "", "barman"},
		{"the operator's value without a Guarantee", func(v *GuaranteeView) { ended(v); v.Setting = "barman" }, "", "barman"},
		{"pgproxy's value, pasted into postgresql.conf", func(v *GuaranteeView) { ended(v); v.Beneath = v.Setting }, "", autoView().Setting},
	} {
		v := autoView()
		c.change(&v)
		got := ""
		switch step := NextGuarantee(v); {
		case step.Set != nil:
			got = "set"
		case step.HandBack:
			got = "hand back"
		case step.InForce != 0:
			got = "in effect"
		}
		if list := v.OperatorNames(); got != c.step || list != c.list {
			t.Errorf("%s: the step is %q and the operator's list %q, want %q and %q", c.name, got, list, c.step, c.list)
		}
	}
}

func TestReceivers(t *testing.T) {
	h2 := Sender{Name: "h2", Slot: SlotName("h2"), Streams: true, Priority: 1, Flush: 100}
	barman := Sender{Name: "barman", Streams: true, Priority: 1, Flush: 100}
	for _, c := range []struct {
		list    string
		senders []Sender
		want    string
	}{
		{"", []Sender{h2, barman}, "[]"},
		{"barman", []Sender{barman}, "[barman]"},
		{"barman", []Sender{h2, barman}, "[barman]"},
		{"2 (H2, barman)", []Sender{h2}, "[barman]"},
		{"barman", nil, "[barman]"},
		{"*", []Sender{h2, barman}, "[barman]"},
		{"*", []Sender{h2, {Name: "pg_basebackup", Priority: 1}}, "[]"},
		{"h1, h2", []Sender{h2, {Name: "barman", Flush: 100}}, "[]"},
		{"old_name", []Sender{{Name: "old_name", Slot: SlotName("h2"), Priority: 1, Flush: 100}}, "[]"},
	} {
		v := autoView()
		v.State.Guarantee, v.Own, v.Setting, v.Senders = nil, false, c.list, c.senders
		if got := fmt.Sprint(v.Receivers()); got != c.want {
			t.Errorf("with %q and %+v, Receivers() = %s, want %s", c.list, c.senders, got, c.want)
		}
	}
	v := autoView()
	v.State.Guarantee, v.Own, v.Setting, v.Senders = nil, false, "former_standby", nil
	v.State.Upgrade = &cluster.Upgrade{Committed: true, Old: &cluster.OldVersion{}}
	if got := v.Receivers(); len(got) > 0 {
		t.Errorf("after a major upgrade, Receivers() = %s, want none", got)
	}
	v.State.Upgrade.Old = nil
	if got := v.Receivers(); len(got) != 1 {
		t.Errorf("once a standby is rebuilt, Receivers() = %s, want the listed name", got)
	}
}

func TestCaughtUp(t *testing.T) {
	for to, want := range map[cluster.LSN]string{100: "[h2]", 101: "[]"} {
		if got := fmt.Sprint(autoView().CaughtUp(to)); got != want {
			t.Errorf("CaughtUp(%v) = %s, want %s", to, got, want)
		}
	}
}
