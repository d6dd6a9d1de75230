package ledger

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

func at(ms int) time.Time { return time.UnixMilli(int64(ms)) }

func ids(rows []Row) (all []int64) {
	for _, r := range rows {
		all = append(all, r.ID)
	}
	return all
}

func TestJudge(t *testing.T) {
	for _, c := range []struct {
		name     string
		outcomes []Outcome // of the rows 1, 2, ...
		stored   []int64
		mayLose  int
		want     string // the lost rows, the ghosts and the duplicated rows
		passes   bool
	}{
		{"all rows exist", []Outcome{Acked, Acked}, []int64{2, 1}, 0, "[] [] []", true},
		{"a failed row is absent", []Outcome{Acked, Failed}, []int64{1}, 0, "[] [] []", true},
		{"unknown rows are present or absent", []Outcome{Acked, Unknown, Unknown}, []int64{1, 3}, 0, "[] [] []", true},
		{"a row is lost", []Outcome{Acked, Acked, Acked}, []int64{1, 3}, 0, "[2] [] []", false},
		{"an unknown row does not hide a lost one", []Outcome{Acked, Acked, Unknown}, []int64{1, 3}, 0, "[2] [] []", false},
		{"a permitted loss", []Outcome{Acked, Acked}, []int64{1}, 1, "[2] [] []", true},
		{"more than the permitted loss", []Outcome{Acked, Acked, Acked}, []int64{1}, 1, "[2 3] [] []", false},
		{"a ghost", []Outcome{Acked, Failed}, []int64{1, 2}, 1, "[] [2] []", false},
		{"an acknowledged row is duplicated", []Outcome{Acked}, []int64{1, 1}, 1, "[] [] [1]", false},
		{"an unknown row is duplicated", []Outcome{Acked, Unknown}, []int64{2, 1, 2}, 1, "[] [] [2]", false},
		{"no attempt", nil, nil, 0, "[] [] []", false},
		{"no acknowledgment", []Outcome{Failed, Unknown}, []int64{2}, 0, "[] [] []", false},
		{"the permitted loss takes every row", []Outcome{Acked}, nil, 1, "[1] [] []", false},
	} {
		var rows []Row
		for i, o := range c.outcomes {
			rows = append(rows, Row{ID: int64(i + 1), Sent: at(i), Done: at(i + 1), Outcome: o})
		}
		for _, since := range []time.Time{{}, at(100)} { // the measured period must not affect the verdict
			a := Judge(rows, c.stored, since)
			if got := fmt.Sprint(ids(a.Lost), ids(a.Ghosts), ids(a.Duplicated)); got != c.want {
				t.Errorf("%s: lost, ghosts and duplicated = %s, want %s", c.name, got, c.want)
			}
			if err := a.Check(c.mayLose); (err == nil) != c.passes {
				t.Errorf("%s: Check(%d) = %v, want success: %t", c.name, c.mayLose, err, c.passes)
			}
		}
	}
}

func TestMeasuredPeriod(t *testing.T) {
	row := func(id int64, sent, done int, o Outcome) Row {
		return Row{ID: id, Sent: at(sent), Done: at(done), Outcome: o}
	}
	rows := []Row{
		row(1, 0, 10, Acked), row(2, 50, 960, Acked),
		row(3, 1000, 1500, Unknown), row(4, 1500, 1510, Failed), row(5, 1600, 1660, Acked), row(6, 1700, 1760, Acked),
	}
	for since, want := range map[int]string{
		-1:   "4 acknowledged, failed [4], unknown [3], gap 950ms",
		100:  "2 acknowledged, failed [4], unknown [3], gap 950ms", // row 2 is in progress
		1100: "2 acknowledged, failed [4], unknown [3], gap 700ms",
		1800: "0 acknowledged, failed [4], unknown [3], gap 0s",
	} {
		a := Judge(rows, nil, at(since))
		if got := fmt.Sprintf("%d acknowledged, failed %v, unknown %v, gap %v", a.Acked, ids(a.Failed), ids(a.Unknown), a.Gap); got != want {
			t.Errorf("since %d ms: %s, want %s", since, got, want)
		}
	}
}

func TestOutcomeOf(t *testing.T) {
	for err, want := range map[error]Outcome{
		nil:                            Acked,
		&pgconn.PgError{Code: "40001"}: Failed,
		&pgconn.PgError{Code: "57P03"}: Failed,
		&pgconn.PgError{Code: "08007"}: Unknown,
		errors.New("unexpected EOF"):   Unknown,
		context.DeadlineExceeded:       Unknown,
	} {
		if got := OutcomeOf(err); got != want {
			t.Errorf("OutcomeOf(%v) = %d, want %d", err, got, want)
		}
	}
}
