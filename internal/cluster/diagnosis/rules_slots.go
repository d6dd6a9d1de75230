package diagnosis

import (
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// slotsLost finds the losses of logical slots that no operator has acknowledged.
func slotsLost(s *Snapshot) []Finding {
	if s.State.Logical == nil || len(s.State.Logical.Lost) == 0 {
		return nil
	}
	var texts []string
	for _, lost := range s.State.Logical.Lost {
		if lost.Invalidated {
			texts = append(texts, lost.Name+" was invalidated by PostgreSQL")
		} else {
			texts = append(texts, lost.Name+" was lost in a change of the primary")
		}
	}
	return []Finding{found(Finding{Kind: "slot_lost", Since: s.State.Logical.Lost[0].At}, strings.Join(texts, ", and "))}
}

// slotsUnprotected finds the protected slots that a failover could lose.
func slotsUnprotected(s *Snapshot) []Finding {
	record, primary := s.State.Logical, s.State.UpPrimary()
	if record == nil || primary == nil {
		return nil
	}
	canFailOver := slices.ContainsFunc(s.State.Backends, func(b cluster.Backend) bool {
		return b.Name != primary.Name && b.Agent != "" && b.Preference.Promotable()
	})
	var texts []string
	for _, c := range s.Reports.SlotCopies(s.State, s.Reports.PrimarySlots(s.State)) {
		switch {
		case record.Slot(c.Name).Protected && len(record.Standbys) == 0 && canFailOver:
			texts = append(texts, "no standby streams to protect "+c.Name)
		case c.Overdue && !c.Failover:
			texts = append(texts, c.Name+" lacks the failover flag")
		case c.Overdue && len(c.Missing) > 0:
			texts = append(texts, c.Name+" has no ready copy on "+strings.Join(c.Missing, ", "))
		}
	}
	if len(texts) == 0 {
		return nil
	}
	return []Finding{found(Finding{Kind: "slot_unprotected", Backend: primary.Name}, strings.Join(texts, "; "))}
}
