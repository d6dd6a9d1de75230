package cluster

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// A scene is the situation in which a rule is tested. It begins with the primary h1 and the standbys h2 and h3, which are
// up on timeline 3 of system 7. Each has a member of the same name, which has just reported.
type scene struct {
	State
	t       *testing.T
	now     time.Time
	members map[string]*Reported
	command Command     // the command under test, if there is one
	probe   Observation // a probe of h1
}

// A sceneRow changes one fact of a scene, and states the result. change is nil for the unchanged scene.
type sceneRow[R any] struct {
	name   string
	change func(*scene)
	want   R
}

func newScene(t *testing.T) *scene {
	s := &scene{t: t, now: testStart.Add(time.Hour), members: map[string]*Reported{}}
	s.State = State{Epoch: 5, Format: Format, Primary: "h1", SystemID: 7, Timeline: 3}
	s.probe = Observation{Backend: "h1", SystemID: 7, Timeline: 3, PostmasterAt: s.now}
	for _, name := range []string{"h1", "h2", "h3"} {
		s.Backends = append(s.Backends, Backend{Name: name, Address: name + ":5432", Agent: name, Status: StatusUp, Role: RoleStandby, Since: testStart})
		l := &Local{Backend: name, Server: ServerStandby, SystemID: 7, Timeline: 3}
		s.members[name] = &Reported{At: s.now, Report: Report{Member: name, Format: Format, Local: l}}
	}
	s.Backend("h1").Role, s.local("h1").Server = RolePrimary, ServerPrimary
	return s
}

// eachScene runs check on a new scene for each row, after base and the row's change. base may be nil.
func eachScene[R any](t *testing.T, base func(*scene), rows []sceneRow[R], check func(*scene, R)) {
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			s := newScene(t)
			for _, change := range []func(*scene){base, row.change} {
				if change != nil {
					change(s)
				}
			}
			check(s, row.want)
		})
	}
}

// checkScenes compares the result of each row's scene with the expected one.
func checkScenes[R any](t *testing.T, base func(*scene), result func(*scene) R, rows []sceneRow[R]) {
	eachScene(t, base, rows, func(s *scene, want R) {
		if got := result(s); !reflect.DeepEqual(got, want) {
			s.t.Errorf("got %#v, want %#v", got, want)
		}
	})
}

// checkSceneRefusals applies the command of each row's scene. A row has a part of the error, or "" if the command must succeed.
func checkSceneRefusals(t *testing.T, base func(*scene), rows []sceneRow[string]) {
	eachScene(t, base, rows, func(s *scene, want string) {
		if err := s.try(s.command); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			s.t.Errorf("Apply(%s) returns %v, want %q", s.command.Kind, err, want)
		}
	})
}

func (s *scene) try(c Command) (err error) {
	c.At, c.Expect = s.now, s.Epoch
	s.State, err = Apply(s.State, c)
	return err
}

func (s *scene) apply(all ...Command) {
	s.t.Helper()
	for _, c := range all {
		if err := s.try(c); err != nil {
			s.t.Fatal(err)
		}
	}
}

// newEvents applies the scene's command, and returns its events.
func (s *scene) newEvents() []Event {
	s.Events = nil
	s.apply(s.command)
	return s.Events
}

// newEventKinds is like newEvents, but returns only the kinds.
func (s *scene) newEventKinds() (kinds []EventKind) {
	for _, e := range s.newEvents() {
		kinds = append(kinds, e.Kind)
	}
	return kinds
}

func (s *scene) advance(phases ...Phase) {
	s.t.Helper()
	for _, phase := range phases {
		s.apply(Command{Kind: KindAdvance, Phase: phase})
	}
}

func (s *scene) adopt(backend string, timeline uint32) {
	s.t.Helper()
	s.apply(Command{Kind: KindAdoptPrimary, Backend: backend, Timeline: timeline, SystemID: s.SystemID})
}

// beginFailover gives up h1, and leaves the failover in PhaseDetach.
func (s *scene) beginFailover() {
	s.t.Helper()
	s.apply(Command{Kind: KindBegin, Operation: Failover, Backend: "h1"})
	s.advance(PhaseDetach)
}

// beginSwitchover leaves a switchover from h1 to h2 in PhaseCheckpoint.
func (s *scene) beginSwitchover() {
	s.t.Helper()
	s.apply(Command{Kind: KindBegin, Operation: Switchover, Backend: "h1", Target: "h2"})
}

// convert leaves an upgrade of h1 in PhaseConvert.
func (s *scene) convert() {
	s.t.Helper()
	s.apply(beginUpgrade(nil))
	s.advance(PhaseDrain, PhaseBarrier, PhaseStop, PhaseConvert)
}

// promote ends the current operation with h2 as the primary of timeline 4.
func (s *scene) promote() {
	s.t.Helper()
	s.apply(Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2", Reason: "it is next"})
	s.adopt("h2", 4)
}

// shareDisk puts two backends on a DRBD disk that is in sync. The first one owns it.
func (s *scene) shareDisk(owner, other string) {
	s.Disk = &diskowner.Disk{Hosts: []string{owner, other}, Holder: owner, Term: 1, Current: []string{owner, other}}
}

func (s *scene) local(member string) *Local { return s.members[member].Local }

func (s *scene) ago(d time.Duration) time.Time { return s.now.Add(-d) }

func (s *scene) makeStale(member string) { s.members[member].At = s.ago(timing.StaleReport) }

func (s *scene) reports() Reports {
	all := Reports{}
	for name, r := range s.members {
		all[name] = *r
	}
	return all
}
