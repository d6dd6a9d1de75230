package diagnosis

import "fmt"

// foreignTimeline finds the highest timeline that any agent has seen in the WAL archive, if that is above the cluster's.
func foreignTimeline(s *Snapshot) []Finding {
	var highest uint32
	for i := range s.State.Backends {
		if l := s.agent(&s.State.Backends[i]); l != nil {
			for timeline := range l.ForeignTimelines {
				highest = max(highest, timeline)
			}
		}
	}
	if highest <= s.State.Timeline {
		return nil
	}
	return []Finding{found(Finding{Kind: "foreign_timeline"}, fmt.Sprint(highest))}
}
