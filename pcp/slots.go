package pcp

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// slotsVerb is the forwarded request for Deps.LogicalSlots.
const slotsVerb = "logical-slots"

// Slot is a logical replication slot of the primary, or one that was lost.
type Slot struct {
	Name string `json:"name"`
	// State is "ready" if the slot would survive a failover, "not ready" if it is protected but would not,
	// "unprotected", or "lost" until an operator acknowledges the loss. A slot that was created again is listed twice.
	State         string   `json:"state"`
	Database      string   `json:"database,omitempty"`
	Plugin        string   `json:"plugin,omitempty"`
	Consumer      string   `json:"consumer,omitempty"` // application_name or else role; empty if none is connected
	RetainedBytes uint64   `json:"retained_bytes"`
	Copies        []string `json:"copies"` // servers that have a ready copy
}

// SlotLost is the Slot.State of a lost slot.
const SlotLost = "lost"

// shownSlots returns the primary's slots, followed by the lost ones.
func shownSlots(state *cluster.State, slots []cluster.SlotCopies) []Slot {
	all := []Slot{}
	for _, c := range slots {
		s := Slot{
			Name: c.Name, State: "unprotected", Database: c.Database, Plugin: c.Plugin, Consumer: c.Consumer, RetainedBytes: c.Retained,
			Copies: append([]string{}, c.Ready...),
		}
		if len(c.Ready) > 0 && len(c.Missing) == 0 && (c.Protected || state.OnDisk(state.LastPrimary())) {
			s.State = "ready"
		} else if c.Protected {
			s.State = "not ready"
		}
		all = append(all, s)
	}
	for _, name := range state.Logical.LostNames(func(cluster.LostSlot) bool { return true }) {
		all = append(all, Slot{Name: name, State: SlotLost, Copies: []string{}})
	}
	return all
}

// currentSlots asks the primary's agent for its slots, because the last report may lack a new one. After an error it
// returns the slots that were known before.
func (d *Deps) currentSlots(ctx context.Context) ([]cluster.SlotCopies, error) {
	slots, err := d.askSlots(ctx)
	// Give the leader time to record a new slot. Only the record says whether it is protected.
	for late := time.Now().Add(d.Timers.CatchUpWait()); err == nil && time.Now().Before(late); {
		changed, state := d.Cluster.Changed(), d.Cluster.State()
		if !d.Managed || !slices.ContainsFunc(slots, func(s cluster.SlotState) bool {
			return !s.Invalid && state.Logical.Slot(s.Name).Name == ""
		}) {
			break
		}
		select {
		case <-changed:
		case <-time.After(time.Until(late)):
		}
	}
	reports, _ := d.reports(ctx) // without them, no copy counts as ready
	state := d.Cluster.State()
	if err != nil {
		slots = cluster.Reports(reports).PrimarySlots(state)
	}
	return cluster.Reports(reports).SlotCopies(state, slots), err
}

func (d *Deps) askSlots(ctx context.Context) (slots []cluster.SlotState, err error) {
	switch primary := d.Cluster.State().UpPrimary(); {
	case d.LogicalSlots == nil:
		return nil, nil
	case primary == nil:
		return nil, errors.New("no primary is up")
	case primary.Agent == "":
		return nil, errors.New("the primary has no agent")
	default:
		return askAgent(ctx, d, primary.Agent, slotsVerb, d.LogicalSlots, reportTimeout)
	}
}

// slots responds with the logical slots.
func (s *Server) slots(ctx context.Context, r *request) error {
	slots, err := s.deps.currentSlots(ctx)
	state := s.deps.Cluster.State()
	if err != nil && state.Logical == nil {
		return conflict("the logical slots are not known: %v", err)
	}
	return r.out.value(shownSlots(state, slots))
}

type forgetRequest struct {
	Slots []string `json:"slots"`
}

// forgetSlots acknowledges the loss of logical slots.
func (s *Server) forgetSlots(ctx context.Context, r *request) error {
	var o forgetRequest
	if err := r.decode(&o); err != nil {
		return err
	}
	if len(o.Slots) == 0 {
		return httpErrorf(http.StatusBadRequest, "the request names no slot")
	}
	_, changed, err := s.propose(ctx, r, cluster.Command{Kind: cluster.KindForgetSlots, Due: o.Slots})
	if err != nil {
		return err
	}
	return r.out.endWith(Effect{Changed: &changed}, "the loss of %s is no longer reported", strings.Join(o.Slots, ", "))
}

func slotNames(slots []cluster.SlotCopies) string {
	var names []string
	for _, c := range slots {
		names = append(names, c.Name)
	}
	return strings.Join(names, ", ")
}

// slotWarnings returns a sentence about the slots that the promotion of node would lose, or none if there are none.
// err is the error of currentSlots.
func slotWarnings(slots []cluster.SlotCopies, err error, node string) []string {
	switch lost := cluster.LostBy(slots, node); {
	case len(lost) > 0:
		return []string{fmt.Sprintf("these logical slots will be lost unless %s gets a ready copy: %s", node, slotNames(lost))}
	case err != nil && len(slots) == 0:
		return []string{"the primary's logical slots were not checked: " + oneLine(Brief(err.Error()))}
	}
	return nil
}

// sendSlotWarnings streams the result of slotWarnings.
func (s *Server) sendSlotWarnings(r *request, node string, warnings []string) (err error) {
	for _, text := range warnings {
		err = errors.Join(err, r.out.item(Event{At: time.Now(), Epoch: s.deps.Cluster.State().Epoch, Backend: node, Node: node, Kind: "slots_end", Text: text}))
	}
	return err
}

// awaitCopies reports the slots that a switchover would lose. Unless the operator has given them up, it waits for the
// copies that are on their way, and fails if a slot still has none.
func (s *Server) awaitCopies(ctx context.Context, r *request, o nodeRequest) error {
	late, said := time.Now().Add(cluster.CopyWait), false
	return s.follow(ctx, r, func(*cluster.State) (bool, error) {
		slots, err := s.deps.currentSlots(ctx)
		if !said {
			said = true
			if err := s.sendSlotWarnings(r, o.Node, slotWarnings(slots, err, o.Node)); err != nil {
				return true, err
			}
		}
		switch refusal, coming := slotsRefusal(s.deps.Cluster.State(), slots, o.Node); {
		case refusal == "" || o.LoseSlots || !s.primaryWorks(ctx):
			return true, nil
		case coming && time.Now().Before(late):
			return false, nil
		default:
			return true, conflict("%s", refusal)
		}
	})
}

// describeLostSlots returns the end of a command's result: the slots that the last change of the primary has lost.
func describeLostSlots(state *cluster.State) string {
	lost := state.Logical.LostNames(func(s cluster.LostSlot) bool { return s.Timeline == state.Timeline && !s.Invalidated })
	if len(lost) == 0 {
		return ""
	}
	return "; these logical slots were lost: " + strings.Join(lost, ", ")
}

// Slots returns the primary's logical replication slots, followed by those that were lost.
func (c *Client) Slots(ctx context.Context) (all []Slot, err error) {
	return all, c.get(ctx, "slots", &all)
}

// ForgetSlots acknowledges the loss of logical slots, so that it is no longer a problem.
func (c *Client) ForgetSlots(ctx context.Context, names []string) (string, error) {
	return c.command(ctx, "slots/forget", forgetRequest{names})
}
