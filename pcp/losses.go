package pcp

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/planned"
)

// This file decides when a switchover needs the operator's consent, because it would destroy unlogged data or a logical slot.
// It also describes what the consent to lose commits deletes.

// lossRefusals holds the errors with which a switchover would fail unless the operator accepts the losses.
type lossRefusals struct {
	Unlogged string `json:"unlogged,omitempty"`
	Slots    string `json:"slots,omitempty"`
}

// primaryWorks reports whether keeping the primary is an alternative to a switchover. Otherwise no loss holds that up.
func (s *Server) primaryWorks(ctx context.Context) bool {
	reports, _ := s.deps.reports(ctx) // Without them, the cluster state decides.
	return planned.View{State: s.deps.Cluster.State(), Reports: reports}.PrimaryWorks() && s.recoveringPrimary(ctx) == nil
}

// unloggedRefusal turns a result of unloggedWarning into the text of an error.
func unloggedRefusal(warning string) string {
	if warning == "" {
		return ""
	}
	return warning + "; nothing was changed; use TRUNCATE or ALTER TABLE ... SET LOGGED first, or accept the loss with --lose-unlogged"
}

// checkUnlogged returns the result of unloggedWarning, and an error if the operator has yet to accept that loss.
func (s *Server) checkUnlogged(ctx context.Context, o nodeRequest) (warning string, err error) {
	if warning = s.deps.unloggedWarning(ctx, o.Node); warning != "" && !o.LoseUnlogged && s.primaryWorks(ctx) {
		err = conflict("%s", unloggedRefusal(warning))
	}
	return warning, err
}

// slotsRefusal returns the text of the error for a switchover to node that would lose some of slots, or "". coming is true
// if all the missing copies are on their way.
func slotsRefusal(state *cluster.State, slots []cluster.SlotCopies, node string) (text string, coming bool) {
	lost := cluster.LostBy(slots, node)
	if len(lost) == 0 || state.Logical != nil && state.Logical.Mode == cluster.SlotsOff {
		return "", false
	}
	hopeless := func(c cluster.SlotCopies) bool { return c.Overdue || !slices.Contains(c.Missing, node) }
	return node + " has no ready copy of these logical slots: " + slotNames(lost) + "; nothing was changed; see pgproxy slots, or use --lose-slots",
		!slices.ContainsFunc(lost, hopeless)
}

// CheckLosses returns the error with which Switchover would now refuse to lose unlogged tables or logical slots. It
// changes nothing.
func (c *Client) CheckLosses(ctx context.Context, node string, o SwitchoverOptions) error {
	var plan promotePlan
	_, err := c.fetch(ctx, http.MethodPost, "promote/plan", nodeRequest{Node: node}, &plan)
	if text := plan.Refusals.Unlogged; text != "" && !o.LoseUnlogged {
		err = errors.New(text)
	}
	if text := plan.Refusals.Slots; text != "" && !o.LoseSlots {
		err = errors.Join(err, errors.New(text))
	}
	return err
}

// KindCommitsEnd is the Kind of the events with which Switchover describes what AcceptLoss deletes, and how to keep it.
const KindCommitsEnd = "commits_end"

// describeAcceptedLoss returns sentences on the fate of the commits that node lacks, if it replaces the last primary.
func describeAcceptedLoss(s *cluster.State, node string) []string {
	old := s.LastPrimary()
	if s.OnDisk(old) {
		return []string{"The commits that " + node + " lacks stay on the DRBD disk of " + old + " until you discard them; see drbd.md. " +
			"A streaming standby that has them loses them as soon as " + node + " is the primary."}
	}
	return []string{
		"The commits that " + node + " lacks are deleted from " + old + " as soon as its pgproxy runs and " + node + " is the primary. " +
			"A standby that has them loses them too, and the WAL archive may lack them.",
		"To keep them, run pgproxy detach " + old + " before that, and likewise for such a standby. " +
			`Then save the rows as "A server keeps commits" in troubleshooting.md describes.`,
	}
}

// sendAcceptedLoss streams the result of describeAcceptedLoss.
func (s *Server) sendAcceptedLoss(r *request, node string) (err error) {
	state := s.deps.Cluster.State()
	for _, text := range describeAcceptedLoss(state, node) {
		err = errors.Join(err, r.out.item(Event{At: time.Now(), Epoch: state.Epoch, Kind: KindCommitsEnd, Text: text}))
	}
	return err
}
