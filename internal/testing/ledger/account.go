package ledger

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// stamp is the time format for messages. It matches the format in the logs.
const stamp = "15:04:05.000"

// Account compares the responses that a writer received with the rows in the database.
type Account struct {
	Lost       []Row // rows that were acknowledged but are missing
	Ghosts     []Row // rows that exist although their insert was reported as failed
	Duplicated []Row // rows that exist more than once
	Kept       int   // number of acknowledged rows that exist
	Failed     []Row
	Unknown    []Row

	// These fields cover only the measured period.
	Rows    []Row         // rows that were sent in the period, and earlier ones that were not acknowledged
	Acked   int           // number of acknowledged rows that were sent in the period
	Gap     time.Duration // see LongestGap
	GapFrom time.Time     // start of that gap

	// Writer.Account sets these fields, and Judge does not.
	Sessions int      // number of lost sessions; each reconnection counts as one
	Refused  []string // errors of failed logins
}

// Judge compares one writer's attempts with the IDs that are stored under its name. The measured period begins
// at since, which may be zero. Earlier rows are judged too, because a failover can lose them. A row with an
// unknown outcome may be present or absent.
func Judge(rows []Row, stored []int64, since time.Time) Account {
	copies := map[int64]int{}
	for _, id := range stored {
		copies[id]++
	}
	var a Account
	a.Gap, a.GapFrom = longestGap(rows, since)
	for _, r := range rows {
		if r.Sent.After(since) || r.Outcome != Acked {
			a.Rows = append(a.Rows, r)
		}
		if copies[r.ID] > 1 {
			a.Duplicated = append(a.Duplicated, r)
		}
		switch r.Outcome {
		case Acked:
			if r.Sent.After(since) {
				a.Acked++
			}
			if copies[r.ID] > 0 {
				a.Kept++
			} else {
				a.Lost = append(a.Lost, r)
			}
		case Failed:
			a.Failed = append(a.Failed, r)
			if copies[r.ID] > 0 {
				a.Ghosts = append(a.Ghosts, r)
			}
		case Unknown, OutcomeUnset:
			a.Unknown = append(a.Unknown, r)
		}
	}
	return a
}

// LongestGap returns the longest time between two consecutive acknowledgments, of which the second arrived
// after since.
func LongestGap(rows []Row, since time.Time) time.Duration {
	gap, _ := longestGap(rows, since)
	return gap
}

func longestGap(rows []Row, since time.Time) (gap time.Duration, from time.Time) {
	var last time.Time
	for _, r := range rows {
		if r.Outcome != Acked {
			continue
		}
		if !last.IsZero() && r.Done.After(since) && r.Done.Sub(last) > gap {
			gap, from = r.Done.Sub(last), last
		}
		last = r.Done
	}
	return gap, from
}

// Check returns an error if more than mayLose rows are lost, or if any row is a ghost or is duplicated. It
// also returns an error if no acknowledged row exists, because such a run proves nothing.
func (a *Account) Check(mayLose int) error {
	switch {
	case len(a.Lost) > mayLose || len(a.Ghosts)+len(a.Duplicated) > 0:
		return fmt.Errorf("%s\nwant at most %d lost, 0 ghosts and 0 duplicated", a, mayLose)
	case a.Kept == 0:
		return fmt.Errorf("%s\nwant at least one acknowledged row that exists", a)
	}
	return nil
}

// String returns a summary line, followed by examples of errors, refused connections and wrong rows.
func (a *Account) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d acknowledged, %d failed, %d unknown, %d lost, %d ghosts, %d duplicated, %d sessions lost, longest gap %.2f s",
		a.Acked, len(a.Failed), len(a.Unknown), len(a.Lost), len(a.Ghosts), len(a.Duplicated), a.Sessions, a.Gap.Seconds())
	examples := func(what string, rows []Row) {
		for _, r := range rows[:min(3, len(rows))] {
			fmt.Fprintf(&b, "\n  row %d%s, sent %s, answered %s: %v", r.ID, what, r.Sent.Format(stamp), r.Done.Format(stamp), r.Err)
		}
	}
	examples("", slices.Concat(a.Failed, a.Unknown))
	for i, text := range a.Refused {
		if i == 0 || i == len(a.Refused)-1 {
			fmt.Fprintf(&b, "\n  connection %d refused %s", i+1, text)
		}
	}
	for i, r := range a.Lost {
		if i == 0 || r.Server != a.Lost[i-1].Server || i == len(a.Lost)-1 {
			fmt.Fprintf(&b, "\n  row %d lost, acknowledged %s by %s", r.ID, r.Done.Format(stamp), r.Server)
		}
	}
	examples(" is a ghost", a.Ghosts)
	examples(" is duplicated", a.Duplicated)
	return b.String()
}
