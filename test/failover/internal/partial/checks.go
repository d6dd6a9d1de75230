package partial

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	// WriterTimeout bounds each login and each commit of the writer. The writer can therefore notice the end of an
	// outage this much too late.
	WriterTimeout = time.Second
	// ReportAfter is the length from which an outage must be reported.
	ReportAfter = 10 * time.Second
	// ShortestGap is the shortest time between two commits that counts as a gap. A single timeout does not count.
	ShortestGap = 2 * time.Second
	// briefRecovery is how long writes must work between two gaps for these to be separate outages in check 2.
	briefRecovery = 5 * time.Second

	stamp = "15:04:05.0"
)

// Gap is a time in which the writer committed nothing.
type Gap struct{ From, To time.Time }

// Length returns how long the gap lasted.
func (g Gap) Length() time.Duration { return g.To.Sub(g.From) }

func (g Gap) String() string {
	return fmt.Sprintf("%.1f s from %s", g.Length().Seconds(), g.From.Format(stamp))
}

func (g Gap) overlaps(other Gap) bool { return g.From.Before(other.To) && other.From.Before(g.To) }

// Gaps returns the gaps up to an instant, given the ascending times of the commits. The last gap ends at that
// instant if the writer is still failing then.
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

// Longest returns the longest outage. Gaps with only a brief recovery between them are one outage.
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

// Resumed is check 2. The gaps are those before the repair, and steady tells whether writes had then worked
// without a gap for long enough.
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

// Status is one run of pgproxy status.
type Status struct {
	Member       string
	Began, Ended time.Time
	Exit         int  // -1 if the command did not end in time
	Majority     bool // the member was part of a majority; looked up only if Exit is not positive
	Output       string
}

// Entry is an entry of pgproxy history -o json.
type Entry struct {
	At       time.Time `json:"at"` // the end of the outage
	NoWrites float64   `json:"no_writes_seconds"`
}

func (e Entry) gap() Gap {
	return Gap{From: e.At.Add(-time.Duration(e.NoWrites * float64(time.Second))), To: e.At}
}

// Reported is the first half of check 1: once a gap has lasted for ReportAfter, status exits non-zero on every
// member that has a majority. It returns the first violation of each member.
func Reported(gaps []Gap, runs []Status) error {
	var errs []error
	wrong := map[string]bool{}
	for _, g := range gaps {
		// The outage has certainly not ended before the writer's last failed attempt began.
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

// Recorded is the second half of check 1: history has each gap of ReportAfter or more, within a fifth of its length.
// The entries that overlap a gap are added up. They may also cover the writer's neighboring gaps, because pgproxy
// need not have seen a few commits between them.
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
