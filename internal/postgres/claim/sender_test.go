package claim

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		requests, results := make(chan []Session), make(chan error)
		s := NewSender("h1", func(ctx context.Context, address string, q Request) (Response, error) {
			if address == "hung" {
				<-ctx.Done()
				return Response{}, ctx.Err()
			}
			requests <- q.Sessions
			if err := <-results; err != nil {
				return Response{}, err
			}
			return Response{Ended: []uint32{2}}, nil
		}, slog.New(slog.DiscardHandler))
		go func() { _ = s.Run(t.Context()) }()
		expect := func(what string, result error, want ...Session) {
			t.Helper()
			got := <-requests
			slices.SortFunc(got, func(a, b Session) int { return int(a.PID) - int(b.PID) })
			if !slices.Equal(got, want) {
				t.Errorf("%s: sent %v, want %v", what, got, want)
			}
			results <- result
		}
		s.Add("hung", 9)
		s.Add("h2", 1)
		expect("first login", errors.New("refused"), Session{1, 0})
		expect("after an error", nil, Session{1, minGap})
		time.Sleep(time.Second)
		s.Add("h2", 2)
		expect("second login", nil, Session{2, 0})
		expect("repetition without the ended session", nil, Session{1, repeatInterval})
	})
}
