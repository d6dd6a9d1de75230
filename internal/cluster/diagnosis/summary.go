package diagnosis

import (
	"cmp"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Summary describes the cluster in one line: the primary, a running operation, and the most severe problem among
// the findings.
func Summary(s Snapshot, findings []Finding) string {
	text := "no primary"
	if primaryUp(s.State) {
		text = "primary " + s.State.Primary
	} else if s.OnlyReads {
		text = "standby cluster"
	}
	if o := s.State.Operation; o != nil {
		text += ", " + o.Kind.String() + " from " + o.Old + " in progress"
	}
	problems := slices.DeleteFunc(slices.Clone(findings), func(f Finding) bool { return f.Note || f.Kind == "no_primary" })
	if len(problems) == 0 {
		return text
	}
	worst := slices.MinFunc(problems, func(a, b Finding) int { return rank(a.Kind) - rank(b.Kind) })
	if subject := cmp.Or(worst.Backend, worst.Member); subject != "" {
		return text + "; " + subject + ": " + worst.Text
	}
	return text + "; " + worst.Text
}

// WritesAvailable reports whether clients can write, as far as the cluster state shows.
func WritesAvailable(s *cluster.State) bool {
	fail := slices.ContainsFunc(s.Standing(), func(p cluster.Problem) bool { return p.Kind == cluster.ProblemWritesFail })
	return primaryUp(s) && !fail && s.Paused == nil
}

func primaryUp(s *cluster.State) bool {
	b := s.Backend(s.Primary)
	return b != nil && b.Status == cluster.StatusUp
}
