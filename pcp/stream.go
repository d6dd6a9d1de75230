package pcp

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// followInterval is how often a streaming response polls data that is not part of the cluster state, such as
// probe results. keepAliveInterval is the time between two keepalive lines of such a response.
const (
	followInterval    = time.Second
	keepAliveInterval = 5 * time.Second
)

// follow calls check immediately, after each change of the cluster state, and every followInterval, until
// check returns true or an error. It sends keepalive lines meanwhile. A stream that only watches also ends when its
// client's secret or token is replaced.
func (s *Server) follow(ctx context.Context, r *request, check func(*cluster.State) (over bool, err error)) error {
	tick := time.NewTicker(followInterval)
	defer tick.Stop()
	last := time.Now()
	for {
		changed := s.deps.Cluster.Changed()
		if p, _ := r.Context().Value(peerKey{}).(peer); p.tls != nil && r.Method == http.MethodGet { // such a stream has no end
			if _, err := s.authenticateTLS(r.Request, p.tls.ConnectionState()); err != nil {
				return err
			}
		}
		if over, err := check(s.deps.Cluster.State()); over || err != nil {
			return err
		}
		if now := time.Now(); now.Sub(last) >= keepAliveInterval {
			if err := r.out.keepAlive(); err != nil {
				return err
			}
			last = now
		}
		select {
		case <-ctx.Done():
			return s.streamEnd(ctx, r)
		case <-s.deps.Retired:
			return fmt.Errorf("the cluster %s was removed or restarted", s.deps.Name)
		case <-changed:
		case <-tick.C:
		}
	}
}

// streamEnd returns the error for a stream whose context was canceled, either because the client disconnected
// or because this member is stopping.
func (s *Server) streamEnd(ctx context.Context, r *request) error {
	switch {
	case !errors.Is(context.Cause(ctx), errStopping):
		return errClientGone
	case r.Method == http.MethodPost:
		return fmt.Errorf("%s is shutting down; an operation that has started continues in the cluster", s.deps.Member)
	}
	return fmt.Errorf("%s is shutting down", s.deps.Member)
}

// watchNodes streams the list of backends, sending it whenever it changes.
func (s *Server) watchNodes(ctx context.Context, r *request) error {
	var last []byte
	return s.follow(ctx, r, func(*cluster.State) (bool, error) {
		rows := s.currentNodes(ctx, s.deps.cutOff())
		data, err := json.Marshal(rows)
		if err != nil || bytes.Equal(data, last) {
			return false, err
		}
		last = data
		return false, r.out.item(rows)
	})
}

// followEvents streams the stored events and then each new one.
func (s *Server) followEvents(ctx context.Context, r *request) error {
	return s.follow(ctx, r, s.eventSender(r, 0))
}

// eventSender returns a callback for follow that sends each new event exactly once. It starts with the events
// whose epoch (cluster state version) is greater than after. Tracking the epoch is enough because all events
// of one epoch enter the cluster state together.
func (s *Server) eventSender(r *request, after uint64) func(*cluster.State) (bool, error) {
	return func(state *cluster.State) (bool, error) {
		for _, e := range eventsAfter(state, after) {
			event := newEvent(e)
			if after == 0 {
				event.MissingUntil = state.EventsMissingUntil()
			}
			if err := r.out.item(event); err != nil {
				return true, err
			}
			after = e.Epoch
		}
		return false, nil
	}
}

// eventsAfter returns the events of s that are later than epoch.
func eventsAfter(s *cluster.State, epoch uint64) []cluster.Event {
	for i, e := range s.Events {
		if e.Epoch > epoch {
			return s.Events[i:]
		}
	}
	return nil
}
