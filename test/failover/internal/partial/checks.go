package partial

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	// WriterTimeout limits each login and each commit of the writer. The writer can therefore notice the end
	// of an outage up to this much later than it occurs.
	WriterTimeout = time.Second
	// ReportAfter is the minimum length of an outage that pgproxy must report.
	ReportAfter = 10 * time.Second
	// ShortestGap is the shortest time between two commits that counts as a gap. A single timeout does not count.
	ShortestGap = 2 * time.Second
	// briefRecovery is how long writes must succeed between two gaps for Longest to treat the gaps as
	// separate outages.
	briefRecovery = 5 * time.Second

	stamp = "15:04:05.0"
)

// Gap is a period in which the writer committed nothing.
type Gap struct{ From, To time.Time }

// Length returns how long the gap lasted.
func (g Gap) Length() time.Duration { return g.To.Sub(g.From) }

func (g Gap) String() string {
	return fmt.Sprintf("%.1f s from %s", g.Length().Seconds(), g.From.Format(stamp))
}

func (g Gap) overlaps(other Gap) bool { return g.From.Before(other.To) && other.From.Before(g.To) }

// Gaps returns the gaps between commits up to the time until. The commit times must be in ascending order. If
// the writer is still failing at until, the last gap ends there.
func Gaps(commits []time.Time, until time.Time) []Gap {
	var all []Gap
	for i, from := range commits {
		g := Gap{From: from, To: until}
		if i+1 < len(commits) && commits[i+1].Before(until) {
			g.To = commits[i+1]
		}
		if g.Length() >= ShortestGap {
			all = append(all, g)
		}
	}
	return all
}

// Longest returns the longest outage. Gaps that are less than briefRecovery apart count as one outage.
func Longest(gaps []Gap) Gap {
	var longest, current Gap
	for i, g := range gaps {
		if i == 0 || g.From.Sub(current.To) >= briefRecovery {
			current.From = g.From
		}
		if current.To = g.To; current.Length() > longest.Length() {
			longest = current
		}
	}
	return longest
}

// Resumed checks that writes resumed within the time that d allows (check 2). The argument gaps holds the
// gaps before the repair, and steady is true if writes had by then succeeded without a gap for long enough.
func Resumed(d Demand, gaps []Gap, steady bool) error {
	switch longest := Longest(gaps); {
	case d.Within == 0:
		return nil
	case longest.Length() > d.Within:
		return fmt.Errorf("check 2: writes did not resume within %v: outage of %s", d.Within, longest)
	case !steady:
		return fmt.Errorf("check 2: writes keep failing: %v", gaps)
	}
	return nil
}

// Status records one run of the command pgproxy status.
type Status struct {
	Member       string
	Began, Ended time.Time
	Exit         int  // exit status, or -1 if the command timed out
	Majority     bool // the member was part of a majority; determined only if Exit <= 0
	Output       string
}

// Entry is one entry in the output of pgproxy history -o json.
type Entry struct {
	At       time.Time `json:"at"` // the end of the outage
	NoWrites float64   `json:"no_writes_seconds"`
}

func (e Entry) gap() Gap {
	return Gap{From: e.At.Add(-time.Duration(e.NoWrites * float64(time.Second))), To: e.At}
}

// Reported checks that status exits with a non-zero status on every member that has a majority, after a gap
// has lasted for ReportAfter. This is the first half of check 1. It returns the first violation on each
// member.
func Reported(gaps []Gap, runs []Status) error {
	var errs []error
	wrong := map[string]bool{}
	for _, g := range gaps {
		// The outage lasted at least until the writer's last failed attempt began.
		from, to := g.From.Add(ReportAfter), g.To.Add(-ShortestGap)
		if to.Sub(from) > ReportAfter && !slices.ContainsFunc(runs, func(s Status) bool { return g.overlaps(Gap{s.Began, s.Ended}) }) {
			errs = append(errs, fmt.Errorf("check 1: status was not run during the outage of %s", g))
		}
		for _, s := range runs {
			if s.Began.Before(from) || s.Ended.After(to) || s.Exit > 0 || !s.Majority || wrong[s.Member] {
				continue
			}
			wrong[s.Member] = true
			what := "exits with 0"
			if s.Exit < 0 {
				what = "does not answer"
			}
			line, _, _ := strings.Cut(s.Output, "\n")
			errs = append(errs, fmt.Errorf("check 1: status on %s %s after %.1f s without a commit: %q", s.Member, what, s.Began.Sub(g.From).Seconds(), line))
		}
	}
	return errors.Join(errs...)
}

// Recorded checks that history contains every gap of ReportAfter or longer, with a length that is accurate to
// 20%. This is the second half of check 1. The entries that overlap a gap are added up. They may also cover
// neighboring gaps, because pgproxy may have missed a few commits between them.
func Recorded(gaps []Gap, history []Entry) error {
	var errs []error
	for _, g := range gaps {
		if g.Length() < ReportAfter {
			continue
		}
		var recorded time.Duration
		span := g
		for _, e := range history {
			if !e.gap().overlaps(g) {
				continue
			}
			recorded += e.gap().Length()
			for _, near := range gaps {
				if near.overlaps(e.gap()) && near.From.Before(span.From) {
					span.From = near.From
				}
				if near.overlaps(e.gap()) && near.To.After(span.To) {
					span.To = near.To
				}
			}
		}
		if recorded < (g.Length()-WriterTimeout)*4/5 || recorded > span.Length()*6/5 {
			errs = append(errs, fmt.Errorf("check 1: history has %.1f s for the outage of %s", recorded.Seconds(), g))
		}
	}
	return errors.Join(errs...)
}
