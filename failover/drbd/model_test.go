package drbd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/holding"
	"github.com/pgproxy/pgproxy/internal/testing/drbdpair"
)

var testConfig = Config{Kind: "drbd", Resource: drbdpair.Resource, Mount: "/data", Filesystem: "ext4"}

// serviceOn returns a Service on a host of a model, which asks it as DRBD does.
func serviceOn(h *drbdpair.Host) *Service {
	run := func(_ context.Context, program string, args ...string) (string, error) {
		output, code := h.Run(program, args...)
		switch {
		case code < 0:
			return "", errors.New(program + " has not ended")
		case code > 0:
			return output, &ExitError{Command: strings.Join(append([]string{program}, args...), " "), Code: code, Output: output}
		}
		return output, nil
	}
	s := NewService(testConfig, run, slog.New(slog.DiscardHandler))
	h.Handler = func() int { return FenceCode(s.answer(context.Background(), request{Fence: drbdpair.Resource}).Alone) }
	return s
}

// mistake is one that somebody could make in the rules.
type mistake int

const (
	none mistake = iota
	handlerSaysYes
	resumeBeforeRecord
	resumeBeforeDetach
	rejoinByOldLook
	giveToAnyDisk
	formerHolderGoesAlone
	promoteBeforeRecord
	promoteByForce
	unmountFrozen
	stepOnce
	asideIsLeft
	rejoinUnseen
	cutWithoutForce
	demoteMounted
)

// model is a pair, the log of a cluster, and the pgproxy of each host, which may be cut off from the log. Who holds the disk changes
// at any time: no lease and no evidence protect it here.
type model struct {
	mistake  mistake
	accepts  bool // an operator does without what only a lost host has
	rand     *rand.Rand
	pair     *drbdpair.Pair
	services [2]*Service
	record   holding.Disk
	epoch    uint64
	applied  [2]holding.Disk // what the host knows of the record
	seen     [2]uint64       // and of which epoch that is
	majority [2]bool         // the host reaches it
	late     []func()        // proposals that are under way
	killed   [2]Action       // the last step that was ended in the middle
	trace    []string
}

var hosts = [2]string{"h1", "h2"}

func newModel(seed uint64, m mistake) *model {
	w := &model{mistake: m, accepts: seed%4 == 0, rand: rand.New(rand.NewPCG(seed, 0)), pair: drbdpair.New(), majority: [2]bool{true, true}}
	for n := range hosts {
		w.services[n] = serviceOn(w.pair.Host(n))
		if m == handlerSaysYes {
			w.pair.Host(n).Handler = func() int { return drbdpair.PeerOutdated }
		}
	}
	w.record = holding.Disk{Hosts: hosts[:]}
	w.change(w.record.Give("h1"))
	return w
}

func (w *model) change(next holding.Disk, err error) error {
	if err == nil {
		w.epoch++
		w.record = next
	}
	return err
}

// agent has the pgproxy of one host take its next step. It may be killed in the middle, or be cut off from the log.
func (w *model) agent(n int) {
	if w.majority[n] {
		w.applied[n], w.seen[n] = w.record, w.epoch
	}
	record, seen, term := w.applied[n], w.seen[n], w.applied[n].Term
	look, err := w.services[n].device.Look(context.Background())
	if err != nil {
		return
	}
	self, other := hosts[n], hosts[1-n]
	v := View{
		Look: look, Order: orderOf(record, self), Own: slices.Contains(record.Current, self), Peer: slices.Contains(record.Current, other),
		Waited: w.rand.IntN(2) == 0,
	}
	if w.mistake == asideIsLeft && record.Aside() {
		v.Order = Leave
	}
	step := Next(v)
	if line := fmt.Sprintf("  %s, term %d: %s (%s)", self, term, step.Action, step.Why); !slices.Contains(w.trace[max(0, len(w.trace)-2):], line) {
		w.trace = append(w.trace, line)
	}
	if w.mistake == stepOnce && step.Action != None && w.killed[n] == step.Action {
		return
	}
	if w.mistake == promoteByForce && step.Trouble != "" && look.Role == Secondary {
		step.Action = GoAlone
	}
	if w.mistake == rejoinUnseen && v.Order == Hold && look.Mounted && !look.Frozen && !v.Peer {
		step.Action = Rejoin
	}
	if w.mistake == demoteMounted && step.Action == Unmount {
		step.Action = Demote
	}
	killed := w.rand.IntN(10) == 0
	if w.killed[n] = None; killed {
		w.killed[n] = step.Action
	}
	k := NewKeeper(Deps{
		Self: self,
		Do: func(_ context.Context, action Action, alone bool) error {
			if killed {
				return errors.New("killed")
			}
			if w.mistake == resumeBeforeDetach && action == Abandon {
				action = Resume
			}
			if w.mistake == unmountFrozen && action == Abandon {
				return errors.New("umount has not ended")
			}
			if w.mistake == cutWithoutForce && action == Cut {
				w.pair.Host(n).Run("drbdadm", "disconnect", drbdpair.Resource)
			}
			if w.mistake == promoteByForce && action == Promote {
				w.pair.Host(n).Run("drbdadm", "primary", "--force", drbdpair.Resource)
			}
			return w.services[n].do(context.Background(), request{Action: action, Alone: alone})
		},
		Rely: func(_ context.Context, term uint64, on string) error {
			if w.mistake == resumeBeforeRecord {
				w.late = append(w.late, func() { _ = w.change(w.record.Rely(self, term, on, w.epoch+1)) })
				return nil
			}
			if w.mistake == formerHolderGoesAlone || w.mistake == promoteBeforeRecord && look.Role != Primary {
				return nil
			}
			if !w.majority[n] {
				return errors.New("no majority")
			}
			return w.change(w.record.Rely(self, term, on, w.epoch+1))
		},
		Rejoin: func(_ context.Context, term, seen uint64) error {
			w.late = append(w.late, func() { // the call may be on its way for any time
				if w.mistake == rejoinByOldLook {
					seen = w.epoch
				}
				_ = w.change(w.record.Rejoin(self, term, other, seen))
			})
			return nil
		},
	})
	_ = k.take(context.Background(), look, step.Action, record, seen)
}

// event lets something happen.
func (w *model) event() {
	n := w.rand.IntN(2)
	h := w.pair.Host(n)
	did := func(what string, args ...any) { w.trace = append(w.trace, fmt.Sprintf(what, args...)) }
	switch x := w.rand.IntN(100); {
	case x < 45:
		w.agent(n)
	case x < 70:
		did("%s writes: %t", hosts[n], h.Write())
	case x < 74:
		did("the link is cut")
		w.pair.Cut()
	case x < 80:
		did("the link is mended")
		w.pair.Join()
	case x < 86:
		did("the hosts notice")
		w.pair.Notice()
	case x < 90:
		did("the disks are the same")
		w.pair.Sync()
	case x < 92:
		did("%s loses its power", hosts[n])
		h.PowerOff()
		w.services[n] = serviceOn(h)
	case x < 94:
		w.majority[n] = !w.majority[n]
		did("%s reaches the majority: %t", hosts[n], w.majority[n])
	case x < 97 && len(w.late) > 0:
		did("a late proposal arrives")
		next := w.late[0]
		w.late = w.late[1:]
		next()
	case x == 97 && w.accepts:
		did("a standby is to take the server's place") // it may be given up, and the disk given again
		_ = w.change(w.record.SetAside(), nil)
	case x >= 97:
		if w.mistake == giveToAnyDisk {
			w.record.Current = append(slices.Clone(w.record.Current), hosts[n])
		}
		err := w.change(w.record.Give(hosts[n]))
		did("%s is to hold the disk: %v", hosts[n], err)
		if err != nil && w.accepts {
			did("an operator does without %s: %v", hosts[1-n], w.acceptLoss(n))
		}
	}
}

// acceptLoss has a host take over that lacks acknowledged writes. The other one is switched off, as the manual says.
func (w *model) acceptLoss(n int) error {
	next, err := w.record.Accept(hosts[n])
	if err == nil {
		next, err = next.Give(hosts[n])
	}
	if err == nil {
		w.pair.Host(1 - n).PowerOff()
		w.services[1-n] = serviceOn(w.pair.Host(1 - n))
		w.pair.Notice()
		w.pair.GiveUp(w.pair.Host(n).Lacks())
	}
	return w.change(next, err)
}

// operator ends a split brain by the command that status names.
func (w *model) operator() {
	var generations [2][]uint64
	for n := range hosts {
		look, err := w.services[n].device.Look(context.Background())
		if err != nil {
			return
		}
		generations[n] = look.Generations
	}
	if w.record.Aside() {
		return
	}
	if loser := slices.Index(hosts[:], w.record.Holder) ^ 1; holding.Split(generations[0], generations[1]) && !w.pair.Host(loser).Mounted() {
		w.pair.Host(loser).Run("drbdadm", "disconnect", drbdpair.Resource)
		w.pair.Host(loser).Run("drbdadm", "connect", "--discard-my-data", drbdpair.Resource)
	}
}

// check returns what must never be.
func (w *model) check() error {
	if w.pair.Host(0).Writes() && w.pair.Host(1).Writes() {
		return errors.New("both disks complete writes")
	}
	for n := range hosts {
		if h := w.pair.Host(n); h.Writes() && len(h.Lacks()) > 0 {
			return fmt.Errorf("%s has the disk mounted, and it lacks the acknowledged writes %v", hosts[n], h.Lacks())
		}
	}
	return nil
}

func (w *model) run(events int) error {
	for range events {
		w.event()
		if err := w.check(); err != nil {
			return err
		}
	}
	return nil
}

// settle mends everything and lets both hosts do what is left to do.
func (w *model) settle() error {
	w.majority, w.late = [2]bool{true, true}, nil
	for range 60 {
		w.pair.Join()
		w.pair.Notice()
		w.pair.Sync()
		w.agent(0)
		w.agent(1)
		for _, next := range w.late {
			next()
		}
		w.late = nil
		w.operator()
		if err := w.check(); err != nil {
			return err
		}
	}
	if w.record.Aside() {
		if w.pair.Host(0).Mounted() || w.pair.Host(1).Mounted() {
			return errors.New("the disk is set aside, and mounted")
		}
		if err := w.change(w.record.Give(w.record.Current[0])); err != nil { // nothing of it is lost
			return err
		}
		return w.settle()
	}
	holder := w.pair.Host(slices.Index(hosts[:], w.record.Holder))
	switch {
	case !holder.Write():
		return fmt.Errorf("no write ends on the holder, %s", w.record.Holder)
	case len(w.record.Current) != 2, len(w.pair.Host(0).Lacks())+len(w.pair.Host(1).Lacks()) > 0:
		return fmt.Errorf("the disks are not the same; the record is %+v", w.record)
	}
	return nil
}

func (w *model) fail(t *testing.T, seed uint64, err error) {
	t.Helper()
	t.Fatalf("seed %d: %v\n%s\n%v\n%v\n%+v", seed, err, strings.Join(w.trace[max(0, len(w.trace)-40):], "\n"), w.pair.Host(0), w.pair.Host(1), w.record)
}

const schedules = 1000

func TestNoAcknowledgedWriteIsLost(t *testing.T) {
	for seed := range uint64(schedules) {
		w := newModel(seed, none)
		if err := w.run(200); err != nil {
			w.fail(t, seed, err)
		}
		if err := w.settle(); err != nil {
			w.fail(t, seed, err)
		}
	}
}

// Each rule is needed: without it the model finds a lost write, or two disks that both complete writes.
func TestPlantedMistakesAreFound(t *testing.T) {
	for m, name := range map[mistake]string{
		handlerSaysYes:        "the handler always says yes",
		resumeBeforeRecord:    "writes go on before the record says so",
		resumeBeforeDetach:    "frozen writes of a former holder go on",
		rejoinByOldLook:       "an old look makes a disk count again",
		giveToAnyDisk:         "a disk that lacks commits is given",
		formerHolderGoesAlone: "a former holder goes on alone",
		promoteBeforeRecord:   "a host takes over alone before the record says so",
		promoteByForce:        "a disk that DRBD refuses is promoted by force",
		unmountFrozen:         "a frozen disk is unmounted before its writes fail",
		stepOnce:              "a step that was ended in the middle is not repeated",
		asideIsLeft:           "a disk that is set aside stays mounted",
		rejoinUnseen:          "a disk counts again before it has everything",
		cutWithoutForce:       "the link is cut in a way that does not freeze the former holder",
		demoteMounted:         "a disk is given up before it is unmounted",
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(schedules) {
				if w := newModel(seed, m); w.run(200) != nil || w.settle() != nil {
					return
				}
			}
			t.Errorf("not found in %d schedules", schedules)
		})
	}
}
